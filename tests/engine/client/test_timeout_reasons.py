"""A wait that times out says why the job has not finished."""

import asyncio
import time

import pytest

from taskmq import App, Config, ResultTimeout, Retry, current_task
from taskmq.errors import TransportUnavailable
from taskmq.records import WorkerRecord
from taskmq.testing.wrapper import TransportWrapper
from taskmq.worker import Worker
from taskmq.workflow import chain, group


@pytest.fixture
def app(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with App(Config(transport="sqlite:///jobs.db")) as app:
        app.task(name="mail")(lambda *args: None)
        yield app


@pytest.fixture(params=["get", "aget"])
def reason(request):
    def wait(handle):
        call = handle.get if request.param == "get" else lambda s: asyncio.run(handle.aget(s))
        with pytest.raises(ResultTimeout) as caught:
            call(0.11)
        return str(caught.value)

    return wait


def register_worker(app, queue):
    now = time.time()
    app.transport.register(
        WorkerRecord(
            id="w",
            queues=(queue,),
            tasks=("mail",),
            started_at=now,
            heartbeat_at=now,
            pool="solo",
            concurrency=1,
            heartbeat_interval=60,
        )
    )


def test_without_a_worker_it_names_the_store(app, reason, tmp_path):
    assert reason(app.call("mail").submit()).endswith(
        f"is QUEUED after 0.11 s: no worker is running on sqlite:///{tmp_path / 'jobs.db'}; "
        "if you have started one, it uses another store"
    )


def test_each_wait_reports_the_current_reason(app, reason):
    result = app.call("mail").submit()
    register_worker(app, "other")
    assert "no live worker serves the queue 'default'" in reason(result)
    app.pause("default")
    assert "its queue 'default' was paused" in reason(result)


def test_a_delayed_job(app, reason):
    assert "it is delayed for another" in reason(app.call("mail").options(eta="1h").submit())


def test_a_parked_job(app, reason):
    result = app.call("mial").submit()
    Worker(app).run_until_idle(timeout=60)
    assert "no worker that took it knows the task" in reason(result)


def test_a_suspended_job(app, reason):
    result = app.task(name="waits")(lambda: current_task().wait_for("approval")).delay()
    Worker(app).run_until_idle(timeout=60)
    assert "it waits for the signal 'approval'" in reason(result)


def test_a_retry_is_explained_without_the_message_of_its_error(app, reason):
    @app.task(retry=Retry(base="1h", max_delay="1h"))
    def log_in():
        raise ValueError("wrong password hunter2")

    result = log_in.delay()
    Worker(app).run_until_idle(timeout=60)
    text = reason(result)
    assert "attempt 1 failed" in text
    assert "ValueError)" in text
    assert "hunter2" not in text


def test_a_workflow_names_the_job_that_holds_it_up(app, reason):
    mail = app.tasks["mail"]
    register_worker(app, "default")
    first = mail.call().options(queue="nowhere")
    for handle in (
        chain(first, mail.partial(), mail.partial()).submit(),
        group([first, mail.call()]).submit(),
    ):
        assert "no live worker serves the queue 'nowhere'" in reason(handle)


class Registry(TransportWrapper):
    reads = 0
    error = None

    def around(self, operation, call):
        if operation == "workers":
            self.reads += 1
            if self.error is not None:
                raise self.error
        return call()


@pytest.mark.parametrize("error", [None, TransportUnavailable("down"), RuntimeError("a bug")])
def test_polling_shares_one_read_and_its_failure_keeps_the_timeout(app, monkeypatch, error):
    monkeypatch.setattr("taskmq.client.results.wait_diagnosis.MAX_AGE", 3600)
    app.wrap_transport(Registry)
    app.transport.error = error
    for result in app.tasks["mail"].submit_many([()] * 20):
        with pytest.raises(ResultTimeout, match="is QUEUED after 0 s") as caught:
            result.get(0)
        assert ("no worker is running" in str(caught.value)) == (error is None)
    assert app.transport.reads == 1
