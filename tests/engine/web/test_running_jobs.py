"""Each worker lists the jobs that it is running."""

import threading
from itertools import count
from types import SimpleNamespace

import pytest
from tests.services.group import wait_until

from taskmq.errors import TransportUnavailable
from taskmq.worker import Worker
from taskmq.worker.monitoring import heartbeat

pytestmark = pytest.mark.rotate("url")


def test_a_worker_lists_running_jobs_but_not_prefetched_ones(url, make_app, dashboard):
    app = make_app(url, concurrency=2, prefetch=5)
    finish = threading.Event()
    wait = app.task(name="wait")(lambda: finish.wait(30))
    ids = [wait.delay().id for _ in range(5)]
    client, worker = dashboard(app), Worker(app)

    def listed():
        rows = client.get("/api/workers").json()["workers"]
        return {(job["id"], job["task"]) for row in rows for job in row["jobs"]}

    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        wait_until(lambda: listed() == {(each, "wait") for each in ids[:2]}, "two listed jobs")
        page = client.get("/workers").text
        assert f'href="/jobs/{ids[0]}"' in page
        assert "running for" in page
        finish.set()
        wait_until(lambda: not listed(), "no listed job")
    finally:
        finish.set()
        worker.stop()
        thread.join()


def test_the_list_is_bounded_and_written_only_when_it_changes(make_app, monkeypatch):
    monkeypatch.setattr(heartbeat, "JOBS_INTERVAL", 0)
    app, running, written = make_app("memory://"), [], []
    record = heartbeat.describe_worker(app._runtime, app.config, name="w", queues=("q",), slots=500)
    beat = heartbeat.Heartbeat(
        app._runtime, record, lambda: (len(running), 0), running=lambda: running
    )
    monkeypatch.setattr(app.transport, "register", written.append)
    for jobs in ([job(600)], [], [job(601)], []):
        running[:] = jobs
        beat.report_jobs()
    assert written == []
    running += [job(number) for number in range(500, 0, -1)]
    for _ in range(3):
        beat.report_jobs()
    (entry,) = written
    assert [each["started_at"] for each in entry.meta["jobs"]] == list(range(1, 101))


def test_a_worker_that_stays_busy_with_short_jobs_lists_them(make_app, monkeypatch):
    monkeypatch.setattr(heartbeat, "JOBS_INTERVAL", 0)
    app, numbers, written = make_app("memory://"), count(), []
    record = heartbeat.describe_worker(app._runtime, app.config, name="w", queues=("q",), slots=1)
    beat = heartbeat.Heartbeat(
        app._runtime, record, lambda: (1, 0), running=lambda: [job(next(numbers))]
    )
    monkeypatch.setattr(app.transport, "register", written.append)
    for _ in range(3):
        beat.report_jobs()
    assert [(each.running, len(each.meta["jobs"])) for each in written] == [(1, 1), (1, 1)]


def test_an_outage_postpones_the_next_report(make_app, monkeypatch):
    monkeypatch.setattr(heartbeat, "JOBS_INTERVAL", 0)
    app, calls = make_app("memory://"), []
    record = heartbeat.describe_worker(app._runtime, app.config, name="w", queues=("q",), slots=1)
    beat = heartbeat.Heartbeat(app._runtime, record, lambda: (1, 0), running=lambda: [job(1)])

    def register(record):
        calls.append(record)
        raise TransportUnavailable("down")

    monkeypatch.setattr(app.transport, "register", register)
    for _ in range(3):
        beat.report_jobs()
    assert len(calls) == 1


def job(number):
    delivery = SimpleNamespace(job_id=str(number), queue="q")
    return SimpleNamespace(delivery=delivery, task="t", started_at=number)
