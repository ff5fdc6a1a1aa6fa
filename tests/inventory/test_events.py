"""Each event type as a monitor receives it, and what workers exchange with each other."""

import signal

import pytest
from tests.inventory.monitor import Monitor
from tests.waiting import wait_for

shows = pytest.mark.shows

CODE = """
    @app.task(name="fail")
    def fail():
        raise KeyError("missing")

    @app.task(name="again", bind=True)
    def again(self):
        if not self.request.retries:
            raise self.retry(exc=KeyError("later"), countdown=0)

    @app.task(name="reject", acks_late=True)
    def reject():
        raise exceptions.Reject("no", requeue=False)

    @app.task(name="elected")
    def elected(key):
        note(key)

    @signals.heartbeat_sent.connect
    def beaten(sender, **_):
        note("heartbeat_sent", sender.eventer.hostname)

    def revoked_in(node):
        return app.control.inspect([node], timeout=60).revoked()[node]
"""
HOST = {"hostname": "w@test"}


@pytest.fixture(scope="module")
def site(deploy_for_module):
    site = deploy_for_module(CODE, task_send_sent_event=True)
    site.monitor = Monitor(site)
    site.main = site.worker("-E", "--heartbeat-interval=1")
    return site


@pytest.mark.parametrize(
    ("kind", "call", "fields", "more"),
    [
        pytest.param(*row, id=row[0], marks=shows(f"event:{row[0]}"))
        for row in [
            (
                "task-sent",
                "echo.delay(1)",
                {"name": "echo", "args": "(1,)", "queue": "celery", "retries": 0},
                "kwargs eta expires exchange routing_key root_id parent_id",
            ),
            (
                "task-received",
                "echo.delay(value=1)",
                {**HOST, "name": "echo", "kwargs": "{'value': 1}", "retries": 0},
                "args eta expires root_id parent_id",
            ),
            ("task-started", "echo.delay()", HOST, ""),
            ("task-succeeded", "echo.delay([1])", {**HOST, "result": "[1]"}, "runtime"),
            ("task-failed", "fail.delay()", {"exception": "KeyError('missing')"}, "traceback"),
            ("task-retried", "again.delay()", {"exception": "KeyError('later')"}, "traceback"),
            ("task-rejected", "reject.delay()", {**HOST, "requeue": False}, ""),
            (
                "task-revoked",
                "echo.apply_async(expires=-1)",
                {**HOST, "expired": True, "terminated": False, "signum": None},
                "",
            ),
        ]
    ],
)
def test_task_event_has_its_fields(site, kind, call, fields, more):
    event = site.monitor.wait_for(kind, uuid=site.client(f"{call}.id"))
    assert {name: event[name] for name in fields} == fields
    assert {"timestamp", "clock", "pid", "utcoffset", *more.split()} <= set(event)


@shows("event:worker-online", "event:worker-heartbeat", "signal:heartbeat_sent")
@shows("option:worker --heartbeat-interval")
def test_worker_announces_itself_and_sends_heartbeats(site):
    for kind in ("worker-online", "worker-heartbeat"):
        event = site.monitor.wait_for(kind, **HOST)
        assert (event["freq"], event["pid"], event["sw_ident"]) == (1, site.main.pid, "py-celery")
        assert {"active", "processed", "loadavg", "sw_ver", "sw_sys"} <= set(event)
    assert "w@test" in site.notes("heartbeat_sent", 2)


@shows("event:task-cancelled", "event:worker-offline", "variable:REMAP_SIGTERM")
def test_cold_shutdown_cancels_the_running_task(deploy):
    site = deploy(CODE)
    monitor = Monitor(site)
    worker = site.worker("-E", REMAP_SIGTERM="SIGQUIT")
    running = site.client("block.delay().id")
    monitor.wait_for("task-started", uuid=running)
    site.notes("gate", 1)
    assert worker.stop(signal.SIGTERM) == 0
    assert "Cold shutdown" in worker.output
    monitor.wait_for("worker-offline", **HOST)
    monitor.wait_for("task-cancelled", uuid=running, **HOST)


@pytest.fixture(scope="module")
def cluster(deploy_for_module):
    """Two workers with the default features, which start after a loner without any."""
    site = deploy_for_module(CODE)
    site.monitor = Monitor(site)
    site.worker("-n", "loner@test", "-P", "solo", "--without-heartbeat")
    site.client("app.control.inspect(['loner@test'], timeout=60).hello('gone@test', ['old'])")
    site.worker("-n", "%n-late@test", "-P", "solo")
    for name in ("a@test", "b@test"):
        site.start("-A", "proj", "worker", "-P", "solo", "-n", name)
    site.notes("ready", 4)
    return site


def late_worker(cluster):
    return cluster.monitor.wait_for("worker-online")["hostname"]


@shows("option:worker --hostname")
def test_hostname_is_expanded_and_addresses_the_worker(cluster):
    name = cluster.client("import socket; socket.gethostname().split('.')[0]") + "-late@test"
    assert late_worker(cluster) == name
    assert cluster.client(f"app.control.ping([{name!r}], timeout=60)") == [{name: {"ok": "pong"}}]


@shows("option:worker --without-mingle")
def test_only_mingling_workers_learn_earlier_revocations(cluster):
    wait_for(lambda: "old" in cluster.client("revoked_in('a@test')"))
    assert cluster.client(f"revoked_in({late_worker(cluster)!r})") == []


@shows("option:worker --without-heartbeat")
def test_worker_without_heartbeat_sends_none(cluster):
    cluster.monitor.wait_for("worker-heartbeat", hostname="b@test")
    assert "loner@test" not in {event["hostname"] for event in cluster.notes("event")}


# Celery crashes on an election with one candidate, so a rival with a later clock stands first.
RIVAL = """
    from kombu.clocks import LamportClock

    with app.events.default_dispatcher(hostname="rival@test") as events:
        events.clock = LamportClock(10**6)
        events.send("worker-elect", id="vote", topic="task", action=None, cver=1)
    [app.control.ping(["a@test"], timeout=60) for _ in range(3)]
"""


@shows("command:election", "event:worker-elect", "event:worker-elect-ack")
@shows("option:worker --without-gossip")
def test_gossiping_workers_elect_one_to_send_the_task(deploy):
    site = deploy(CODE)
    monitor = Monitor(site)
    site.worker("-n", "loner@test", "-P", "solo", "--without-heartbeat")
    site.start("-A", "proj", "worker", "-P", "solo", "-n", "a@test", "--without-mingle")
    site.notes("ready", 2)
    site.client(RIVAL)
    site.client("app.control.election('vote', 'task', elected.s('won'))")
    monitor.wait_for("worker-elect", id="vote", topic="task", hostname="a@test")
    monitor.wait_for("worker-elect-ack", id="vote", hostname="a@test")
    assert site.notes("won", 1) == [None]
    assert "loner@test" not in {event["hostname"] for event in site.notes("event")}
