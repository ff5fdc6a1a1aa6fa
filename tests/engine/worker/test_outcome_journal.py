"""Settlements that a stopping worker could not send wait in a file for the next worker."""

import threading

import pytest
from tests import services
from tests.engine.transports.redis.redis_tools import job, wanted
from tests.waiting import PATIENCE

from taskmq import App, Config, JobState
from taskmq.base.clock import SystemClock
from taskmq.codec import Payload
from taskmq.plugins import open_transport
from taskmq.records import Failure
from taskmq.transport import Ack, DeadLetter, Delegate, Release, RetryLater
from taskmq.worker import Worker
from taskmq.worker.store.outcome_journal import OutcomeJournal

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def temporary(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return lambda: list(tmp_path.glob("taskmq-*/*"))


@pytest.fixture
def store(tmp_path):
    transport = open_transport(f"sqlite:///{tmp_path}/jobs.db", clock=SystemClock())
    yield transport
    transport.close()


def leased(store, count=1):
    store.enqueue([job() for _ in range(count)])
    return store.reserve(wanted(count))


@pytest.mark.parametrize("name", ["redis", "postgres"])
def test_a_job_that_finished_in_an_outage_runs_once(
    request, name, start_service, run_worker, monkeypatch, temporary
):
    monkeypatch.setattr("taskmq.worker.loop.OUTAGE_GRACE", 0.1)
    proxy = start_service(services.Proxy, request.getfixturevalue(f"{name}_server"))
    url = proxy.through(request.getfixturevalue(f"{name}_url"))
    app = App(Config(transport=url, shutdown_timeout=3600))
    runs, go = threading.Semaphore(0), threading.Event()

    @app.task
    def slow():
        runs.release()
        assert go.wait(PATIENCE)
        return "kept"

    with app:
        result = slow.delay()
        running = run_worker(app)
        assert runs.acquire(timeout=PATIENCE)
        proxy.refuse()
        proxy.reset()
        running.worker.stop()
        go.set()
        assert running.result().succeeded == 0
        assert len(temporary()) == 1
        proxy.heal()
        assert Worker(app).run_until_idle(PATIENCE).processed == 0
        assert (result.get(0), temporary()) == ("kept", [])


def test_every_kind_of_outcome_survives_the_file(store):
    done, retried, dead, replaced, unstarted = held = leased(store, 5)
    failure, successor = Failure(type="ValueError", message="naïve"), job(headers={"a": [1]})
    OutcomeJournal(store).save(
        [
            Ack(done, Payload("binary", b"\xff\x00")),
            RetryLater(retried, 60, failure),
            DeadLetter(dead, "error", failure),
            Delegate(replaced, [successor], successor.envelope.id),
            Release(unstarted),
        ]
    )
    OutcomeJournal(store).replay()
    records = store.get([*(each.job_id for each in held), successor.envelope.id])
    states = ["SUCCEEDED", "RETRYING", "FAILED", "WAITING", "QUEUED", "QUEUED"]
    assert [each.state for each in records] == states
    assert (records[0].result.data, records[2].failure.message) == (b"\xff\x00", "naïve")


def test_the_file_of_another_store_is_left_alone(store, tmp_path, temporary):
    OutcomeJournal(store).save([Ack(*leased(store))])
    other = open_transport(f"sqlite:///{tmp_path}/other.db", clock=SystemClock())
    OutcomeJournal(other).replay()
    other.close()
    assert len(temporary()) == 1


def test_a_damaged_file_is_dropped_with_a_warning(store, temporary, caplog):
    journal = OutcomeJournal(store)
    journal.save([Ack(*leased(store))])
    journal.path.write_text("[[")
    OutcomeJournal(store).replay()
    assert "cannot store the outcomes" in caplog.text
    assert temporary() == []


def test_a_folder_that_others_can_write_is_neither_read_nor_written(store, caplog):
    [delivery] = leased(store)
    journal = OutcomeJournal(store)
    journal.save([Ack(delivery)])
    journal.path.parent.chmod(0o777)
    other = OutcomeJournal(store)
    other.replay()
    assert store.get([delivery.job_id])[0].state is JobState.RUNNING
    other.save([Ack(delivery)])
    assert other.path is None
    assert "set TMPDIR" in caplog.text
