"""A settlement that the store refuses does not hold up its batch."""

import threading

import pytest
from tests.waiting import wait_for

from taskmq import App, Config
from taskmq.base.clock import SystemClock
from taskmq.errors import RejectJob, TransportError, TransportUnavailable
from taskmq.records import Failure
from taskmq.transport import Ack, DeadLetter, Defer
from taskmq.transports.memory import MemoryTransport
from taskmq.worker import Worker

pytestmark = pytest.mark.unit


class Choosy(MemoryTransport):
    def __init__(self, error_for):
        super().__init__(SystemClock())
        self.error_for = error_for

    def exchange(self, settlements=(), reservation=None):
        for error in filter(None, map(self.error_for, settlements)):
            raise error
        return super().exchange(settlements, reservation)

    def settle(self, settlements):
        return self.exchange(settlements).settled


def echo_on(store, **config):
    app = App(Config(**config), transport=store)
    return app, app.task(name="echo")(lambda value: value)


@pytest.mark.parametrize("error", [TransportError("too odd"), OverflowError("too odd")])
def test_the_refused_job_is_a_dead_letter_and_the_rest_is_committed(error):
    app, echo = echo_on(Choosy(lambda s: isinstance(s, Ack) and s.result.data == b"7" and error))
    jobs = echo.submit_many([(number,) for number in range(20)])
    Worker(app).run_until_idle(timeout=30)
    (letter,) = app.dead_letters.list()
    assert (letter.id, letter.dead_reason) == (jobs.pop(7).id, "settlement_refused")
    assert letter.failure.message == "too odd"
    assert {job.state for job in jobs} == {"SUCCEEDED"}


def test_results_that_are_too_large_together_are_sent_apart():
    class Slow(Choosy):
        def exchange(self, settlements=(), reservation=None):
            if len(settlements) > 1 or not self.attempts:
                self.attempts += bool(settlements)
                if settlements:
                    raise TransportUnavailable("timeout")
            return super().exchange(settlements, reservation)

    store = Slow(lambda settlement: None)
    store.attempts = 0
    app = App(Config(), transport=store)
    jobs = app.task(name="large")(lambda: "x" * 5_000_000).submit_many([()] * 4)
    Worker(app).run_until_idle(timeout=30)
    assert {job.state for job in jobs} == {"SUCCEEDED"}


def test_a_worker_that_cannot_settle_is_unhealthy_and_loses_nothing():
    store = Choosy(lambda settlement: TransportError("no permission"))
    app, echo = echo_on(store)
    job, worker = echo.delay(1), Worker(app)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        wait_for(lambda: worker.health().status == "cannot settle jobs: no permission")
        assert (worker.health().live, worker.health().ready) == (True, False)
        wait_for(lambda: not worker.health(stuck_after=0.2).live)
        store.error_for = lambda settlement: None
        assert job.get(30) == 1
        wait_for(lambda: worker.health().ready)
    finally:
        worker.stop_now()
        thread.join()


def test_an_exception_as_the_reason_of_a_rejection_is_its_error():
    app = App(Config(eager=True))

    @app.task
    def parse():
        raise RejectJob(ValueError("no number"))

    record = parse.delay().record
    assert (record.dead_reason, record.failure.message) == ("rejected", "no number")


def test_settlements_reject_values_that_a_store_could_not_read_back():
    failure = Failure(type="E")
    assert DeadLetter(None, "a\0\ud800", failure).reason == "a\\x00\\ud800"
    with pytest.raises(TypeError, match="reason must be a str"):
        DeadLetter(None, 5, failure)
    with pytest.raises(ValueError, match="delay must be a finite"):
        Defer(None, float("nan"))
