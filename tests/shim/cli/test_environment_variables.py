"""A Celery app reads taskmq's environment variables as a native app does."""

import pytest

from celery import Celery
from taskmq_celery.wire.polling import lease_settings


@pytest.mark.parametrize(("value", "lease"), [('"9"', 9), ('""', None), (" ", None)])
def test_quotes_around_the_lease_do_not_matter(monkeypatch, value, lease):
    monkeypatch.setenv("TASKMQ_LEASE", value)
    with Celery(broker="memory://", set_as_current=False) as app:
        assert lease_settings(app.conf).get("lease") == lease
