"""Stopping and resizing a native worker through the store."""

import sys
import threading
import time

import pytest
from msgspec.structs import replace
from tests.launcher import Process
from tests.waiting import PATIENCE, wait_for

from taskmq.errors import TransportUnavailable
from taskmq.records import WorkerRecord
from taskmq.transport.documents import worker_commands
from taskmq.transport.documents.worker_commands import Command
from taskmq.worker import Worker


@pytest.fixture
def start(stack):
    def started(app):
        worker = Worker(app, name="w")
        thread = threading.Thread(target=worker.run)
        thread.start()
        stack.callback(thread.join)
        stack.callback(worker.stop)
        wait_for(app.workers)
        return thread

    return started


def record(name, **fields):
    now = time.time()
    times = {"started_at": now, "heartbeat_at": now, "heartbeat_interval": 10}
    return WorkerRecord(id=name, queues=("q",), pool="processes", concurrency=1, **times, **fields)


def test_a_worker_stops_and_its_successor_stays(url, make_app, dashboard, start):
    app = make_app(url, heartbeat_interval=0.05)
    thread, client = start(app), dashboard(app)
    (first,) = app.workers()
    refusal = client.post("/api/workers/resize", json={"name": "w", "concurrency": 2}).json()
    assert "needs the processes pool" in refusal["error"]
    assert (
        "next heartbeat" in client.post("/api/workers/stop", json={"name": "w"}).json()["message"]
    )
    thread.join(PATIENCE)
    assert not thread.is_alive()

    worker_commands.send(app.transport, "w", Command(started_at=first.started_at, by="", stop=True))
    successor = start(app)
    wait_for(lambda: not app.transport.documents(worker_commands.KIND))
    job = app.call("missing").submit()
    wait_for(lambda: job.record.parked_reason)
    assert successor.is_alive()


def test_a_worker_process_is_resized_and_exits(tmp_path, make_app, dashboard, stack):
    url = f"sqlite:///{tmp_path}/jobs.db"
    settings = f"transport={url!r}, heartbeat_interval=0.1, pool='processes', concurrency=1"
    (tmp_path / "proj.py").write_text(f"from taskmq import *\napp = App(Config({settings}))")
    command = [sys.executable, "-m", "taskmq", "worker", "-A", "proj:app", "--name", "w"]
    process = stack.enter_context(Process(command, cwd=tmp_path))
    app = make_app(url)
    wait_for(app.workers)
    client = dashboard(app)
    for size in (0, 9999, "many"):
        fields = {"name": "w", "concurrency": size}
        assert client.post("/api/workers/resize", json=fields).status_code == 400
    assert client.post("/api/workers/resize", json={"name": "w", "concurrency": 2}).json()["count"]
    wait_for(lambda: app.workers()[0].concurrency == 2)
    client.post("/api/workers/stop", json={"name": "w"})
    assert process.wait(PATIENCE) == 0


def test_a_worker_that_reads_no_commands_is_refused(make_app, dashboard):
    app = make_app("memory://")
    app.transport.register(record("old"))
    answer = dashboard(app).post("/api/workers/stop", json={"name": "old"}).json()
    assert "send it SIGTERM" in answer["error"]


def test_a_resize_does_not_cancel_a_stop_and_gone_workers_leave_nothing(make_app):
    store, worker = make_app("memory://").transport, record("w")
    store.register(worker)
    stop = Command(started_at=worker.started_at, by="ada", stop=True)
    worker_commands.send(store, "gone", stop)
    worker_commands.send(store, "w", stop)
    worker_commands.send(store, "w", replace(stop, stop=False, slots=3))
    assert worker_commands.take(store, worker) == stop
    assert store.documents(worker_commands.KIND) == []


def test_a_command_survives_a_failed_read(make_app, dashboard, start, monkeypatch, tmp_path):
    app = make_app(f"sqlite:///{tmp_path}/jobs.db", heartbeat_interval=0.05)
    thread, take, failures = start(app), worker_commands.take, []

    def fail_twice(store, worker):
        if len(failures) < 2 and store.documents(worker_commands.KIND):
            failures.append(worker)
            raise TransportUnavailable("away")
        return take(store, worker) if len(failures) == 2 else None

    monkeypatch.setattr(worker_commands, "take", fail_twice)
    dashboard(app).post("/api/workers/stop", json={"name": "w"})
    thread.join(PATIENCE)
    assert (thread.is_alive(), len(failures)) == (False, 2)
