"""Unmodified libraries observe the same on a live worker as they do on Celery."""

import pytest

PROGRAMS = ["django", "flower", "opentelemetry", "redbeat", "sentry", "singleton", "tenants"]


@pytest.mark.parametrize("program", PROGRAMS)
def test_library(observe, on_celery, program):
    assert observe(f"with_{program}") == on_celery(f"with_{program}")
