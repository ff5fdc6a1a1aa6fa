"""Steps in an app that accepts only signed messages."""

import pytest

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq import ConfigError


def test_built_in_jobs_are_refused_when_they_are_sent(tmp_path):
    with Celery(broker=f"sqlite:///{tmp_path}/jobs.db", set_as_current=False) as app:
        app.conf.accept_content = ["auth"]
        with pytest.raises(ConfigError, match="cannot be signed"):
            engine_for(app).result("job").signal("go", connection=object())
