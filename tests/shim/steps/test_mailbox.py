"""The mailbox of a task that a message replaces."""

import msgspec
import pytest
from kombu.exceptions import OperationalError
from tests.waiting import PATIENCE

from celery import Celery
from celery._bridge.engine import engine_for
from celery._bridge.results import custom_states
from celery._bridge.steps.signals import continuing_jobs, leave_signals
from taskmq import current_task
from taskmq.worker import Worker
from taskmq_celery.message import MAILBOX


def test_a_released_mailbox_keeps_its_signals_and_job_when_its_task_is_replaced(redis_url):
    released = [{"signal:1": b"approved"}, "order~7"]
    with Celery(broker=redis_url, set_as_current=False) as app:
        custom_states.write(app, MAILBOX, "order", msgspec.msgpack.encode(released))
        assert continuing_jobs(app, ["order"]) == ["order~7"]
        leave_signals(app, "order", "order~7")
        stored = msgspec.msgpack.decode(custom_states.read(app, MAILBOX, "order"))
    assert stored == [*released, True, {}, []]


def test_a_replacement_gets_its_signal_after_an_outage_of_the_mailbox(redis_url, monkeypatch):
    update, outages = custom_states.update, []

    def update_or_fail(*arguments):
        if outages:
            raise outages.pop()
        return update(*arguments)

    monkeypatch.setattr(custom_states, "update", update_or_fail)
    with Celery(broker=redis_url, backend=redis_url, set_as_current=False) as app:
        app.conf.taskmq_wire = "celery"

        @app.task(bind=True, name="asks_twice", shared=False)
        def asks_twice(self, is_first):
            answer = current_task().wait_for("approval")
            if not is_first:
                return answer
            outages.append(OperationalError("connection refused"))
            return self.replace(asks_twice.s(False))

        result = asks_twice.delay(True)
        for answer in ("first", "second"):
            result.signal("approval", answer)
        Worker(engine_for(app, pool="solo"), queues=["celery"]).run_until_idle(PATIENCE)
        assert (result.state, result.result, outages) == ("SUCCESS", "second", [])


@pytest.fixture
def app(redis_url):
    with Celery(broker=redis_url, backend=redis_url, set_as_current=False) as app:
        app.conf.taskmq_wire = "celery"
        yield app


def run_tasks(app):
    Worker(engine_for(app, pool="solo"), queues=["celery"]).run_until_idle(PATIENCE)


@pytest.mark.parametrize("replacements", [1, 2])
def test_a_first_signal_that_arrives_while_its_task_is_replaced_reaches_the_replacement_once(
    app, replacements
):
    @app.task(bind=True, name="hands_over", shared=False)
    def hands_over(self, left):
        if not left:
            return [current_task().wait_for("approval", timeout=0, default=None) for _ in "12"]
        try:
            return self.replace(hands_over.s(left - 1))
        finally:
            if left == replacements:
                result.signal("approval", "yes")

    result = hands_over.delay(replacements)
    run_tasks(app)
    assert (result.state, result.result) == ("SUCCESS", ["yes", None])
    assert custom_states.read(app, MAILBOX, result.id) is None


@pytest.mark.parametrize("successor", ["replacement", "task with the same id"])
def test_a_signal_that_arrives_during_a_first_step_is_consumed_once(app, successor):
    answers = []

    @app.task(bind=True, name="asks", shared=False)
    def asks(self, is_first):
        job = current_task()
        if is_first:
            job.step("signal", lambda: result.signal("approval", "yes"))
        answers.append(job.wait_for("approval", timeout=0, default=None))
        if is_first and successor == "replacement":
            self.replace(asks.s(False))

    result = asks.delay(True)
    run_tasks(app)
    if successor != "replacement":
        asks.apply_async([False], task_id=result.id)
        run_tasks(app)
    assert answers == ["yes", None]
