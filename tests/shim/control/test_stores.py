"""Remote control and events where the broker is SQLite or PostgreSQL."""

import os
import pty
import subprocess
import sys

import pytest
from kombu import Exchange, Queue
from tests.shim.control.working import NAME, make_app, worker_of
from tests.waiting import PATIENCE

from celery._bridge.control import store_channel
from celery.worker import state


@pytest.fixture(params=["sqlite", "postgres"])
def app(request, tmp_path):
    is_file = request.param == "sqlite"
    url = f"sqlite:///{tmp_path}/db" if is_file else request.getfixturevalue("postgres_url")
    with make_app(url) as made:
        yield made


def test_commands_and_events_work_through_a_store(app):
    seen = []
    with app.connection() as connection, worker_of(app, task_events=True):
        receiver = app.events.Receiver(connection, handlers={"task-revoked": seen.append})
        receiver.queue(connection.default_channel).declare()
        inspect = app.control.inspect(limit=1, timeout=PATIENCE)
        assert inspect.ping() == {NAME: {"ok": "pong"}}
        assert inspect.stats()[NAME]["pid"] == os.getpid()
        held = app.send_task("hold")
        assert app.started.wait(PATIENCE)
        assert [request["id"] for request in inspect.active()[NAME]] == [held.id]
        assert [request.id for request in state.active_requests] == [held.id]
        app.let_go.set()
        waiting = app.send_task("add", (1, 2), countdown=3600)
        waiting.revoke(terminate=0)
        for _ in receiver.itercapture(timeout=PATIENCE):
            receiver.should_stop = bool(seen)
    assert [event["uuid"] for event in seen] == [waiting.id]


def test_the_queue_of_a_dead_consumer_expires(app, monkeypatch):
    exchange = Exchange("news", "fanout")
    with app.connection() as connection:
        channel = connection.default_channel
        Queue("alive", exchange, auto_delete=True)(channel).declare()
        monkeypatch.setattr(store_channel, "BINDING_TTL", -1)
        Queue("dead", exchange, auto_delete=True)(channel).declare()
        connection.Producer().publish("x", exchange=exchange)
        assert [channel.queue_purge(name) for name in ("alive", "dead")] == [1, 0]


def test_the_events_screen_shows_a_task_and_its_result(program):
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "celery", "-A", "proj", "events"]
    environment = {**program.environment, "TERM": "xterm"}

    def wait_for(text):
        shown = b""
        while text not in shown:
            shown += os.read(ours, 4096)

    screen = subprocess.Popen(
        command, cwd=program.folder, env=environment, stdin=theirs, stdout=theirs
    )
    os.close(theirs)
    try:
        wait_for(b"UUID")
        program.ready_worker("-E", "-P", "solo")
        program.ask("from proj import add; add.delay('xyz', 'zy'); print(1)")
        wait_for(b"UCCESS")
        os.write(ours, b"jr")
        wait_for(b"xyzzy")
        os.write(ours, b"q")
        assert screen.wait(PATIENCE) == 0
    finally:
        screen.kill()
        screen.wait()
        os.close(ours)
