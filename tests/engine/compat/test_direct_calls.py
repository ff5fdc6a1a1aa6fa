"""Direct calls of a converted app's tasks, and the view of a task chosen at run time."""

from datetime import datetime, timezone
from unittest.mock import patch

import pytest

from taskmq import App, Config, ConfigError, compat
from taskmq.client import adoption
from taskmq.errors import TaskmqError

pytestmark = pytest.mark.unit


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setattr(adoption, "_adopter", None)
    monkeypatch.setattr(adoption, "_tasks", {})
    with compat.ConvertedApp(broker="memory://", task_always_eager=True) as app:
        yield app


def test_a_direct_call_does_not_act_on_the_job_around_it(app):
    @app.task(bind=True)
    def inner(self):
        self.request.progress("HALF")
        raise self.request.retry()

    @app.task(bind=True)
    def outer(self):
        with pytest.raises(compat.RetryRequested):
            inner()
        return app.result(self.request.id).progress, self.request.attempt

    result = compat.celery_result(outer.delay())
    assert result.get() == (None, 1)
    assert result.date_done.tzinfo is timezone.utc


def test_a_task_of_a_plain_app_has_no_request_outside_a_job():
    with App(Config(eager=True)) as app, pytest.raises(TaskmqError, match="no task is running"):
        app.task(bind=True)(lambda self: self.request)()


def test_the_view_translates_options_and_refuses_unknown_ones():
    task = App("memory://").task(lambda: None)
    with patch.object(task, "submit_call") as sent:
        compat.celery_task(task).apply_async(eta="2040-01-02T03:00", time_limit=5)
    options = sent.call_args.args[0].with_
    assert (options.eta, options.hard_timeout) == (datetime(2040, 1, 2, 3, tzinfo=timezone.utc), 5)
    with pytest.raises(ConfigError, match="routing_key"):
        compat.celery_task(task).apply_async(routing_key="a")
    assert compat.celery_task(sent) is sent
