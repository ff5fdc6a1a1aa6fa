"""Direct calls of a converted app's tasks."""

from datetime import timezone

import pytest

from taskmq import App, Config, compat
from taskmq.errors import TaskmqError
from taskmq.tasks import adoption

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
