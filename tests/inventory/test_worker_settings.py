"""Settings and options of the worker itself: queues, events, revocations, parts and shutdown."""

import signal

import pytest
from tests.waiting import wait_for

shows = pytest.mark.shows

CODE = """
    import base64
    import redis
    from kombu import Queue

    server = redis.Redis.from_url(app.conf.broker_url)
    app.conf.task_queues = [Queue(name, routing_key=name) for name in ("celery", "a", "b")]

    @app.task(name="record")
    def record(name):
        note("record", name)

    def events_until(last, call):
        "The types of the task events from a call, up to the first of type `last`."
        channel, types = server.pubsub(), []
        channel.psubscribe("*celeryev*")
        channel.get_message(timeout=60)
        call()
        while last not in types:
            body = json.loads(channel.get_message(timeout=60)["data"])["body"]
            events = json.loads(base64.b64decode(body))
            types += [each["type"] for each in (events if isinstance(events, list) else [events])]
        return sorted(name for name in types if name.startswith("task-"))

    def revoke(*task_ids):
        for task_id in task_ids:
            app.control.revoke(task_id, destination=["w@test"], reply=True, timeout=60)

    @app.task(name="remembered")
    def remembered():
        from celery.worker import state
        return sorted(state.revoked)
"""


@pytest.mark.parametrize(
    "options",
    [
        pytest.param("--queues=celery,a", marks=shows("option:worker --queues")),
        pytest.param("--exclude-queues=b", marks=shows("option:worker --exclude-queues")),
    ],
)
@shows("option:worker --purge")
def test_worker_purges_and_consumes_only_its_queues(deploy, options):
    site = deploy(CODE)
    site.client("[record.apply_async(('old',), queue=name) for name in ('celery', 'a', 'b')]")
    site.worker(options, "--purge")
    site.client("record.apply_async(('b',), queue='b')")
    site.client("[record.apply_async((name,), queue=name).get(60) for name in ('celery', 'a')]")
    assert site.notes("record") == ["celery", "a"]
    assert site.client("server.llen('b')") == 2


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        pytest.param(
            {"worker_send_task_events": True}, [], marks=shows("setting:worker_send_task_events")
        ),
        pytest.param({}, ["--task-events"], marks=shows("option:worker --task-events")),
    ],
)
def test_worker_sends_task_events(deploy, settings, options):
    site = deploy(CODE, **settings)
    site.worker(*options)
    assert "task-started" in site.client("events_until('task-succeeded', echo.delay)")


@shows("setting:task_send_sent_event")
def test_producer_sends_an_event(deploy):
    site = deploy(CODE, task_send_sent_event=True)
    assert site.client("events_until('task-sent', echo.delay)") == ["task-sent"]


@pytest.mark.parametrize(
    ("settings", "options"),
    [
        pytest.param({"worker_state_db": "%n.state"}, [], marks=shows("setting:worker_state_db")),
        pytest.param({}, ["--statedb=%n.state"], marks=shows("option:worker --statedb")),
    ],
)
def test_state_file_of_the_node_keeps_revocations(deploy, settings, options):
    site = deploy(CODE, **settings)
    worker = site.worker(*options)
    site.client("revoke('later')")
    worker.stop()
    assert list(site.folder.glob("w.state*"))
    site.client("server.flushall()")
    site.worker(*options)
    site.client("record.apply_async(('later',), task_id='later'); record.delay('other').get(60)")
    assert site.notes("record") == ["other"]


@pytest.mark.parametrize(
    ("variables", "forgotten"),
    [
        pytest.param({}, {"a"}, marks=shows("variable:CELERY_WORKER_REVOKES_MAX")),
        pytest.param(
            {"CELERY_WORKER_REVOKE_EXPIRES": "0.000001"},
            {"a", "b"},
            marks=shows("variable:CELERY_WORKER_REVOKE_EXPIRES"),
        ),
    ],
)
def test_worker_forgets_old_revocations(deploy, variables, forgotten):
    site = deploy(CODE)
    site.worker("-P", "solo", CELERY_WORKER_REVOKES_MAX="2", **variables)
    site.client("revoke('a', 'b', 'c')")
    assert {"a", "b"} - set(site.client("remembered.delay().get(60)")) == forgotten


@pytest.fixture(scope="module")
def customized(deploy_for_module):
    code = """
        from celery.worker.consumer import Consumer

        class OwnConsumer(Consumer):
            def on_ready(self):
                note("consumer", self.hostname)
                super().on_ready()

        class Agent:
            def __init__(self, connection):
                pass

            def start(self):
                note("agent", os.getpid())
    """
    site = deploy_for_module(
        code,
        worker_consumer="proj:OwnConsumer",
        worker_agent="proj:Agent",
        worker_enable_remote_control=False,
    )
    site.worker()
    return site


@shows("setting:worker_consumer")
def test_custom_consumer_is_used(customized):
    assert customized.notes("consumer") == ["w@test"]


@shows("setting:worker_agent")
def test_agent_starts_in_the_main_process(customized):
    assert customized.notes("agent") == customized.notes("ready")


@shows("setting:worker_enable_remote_control")
def test_worker_without_remote_control_does_not_reply(customized):
    assert customized.client("app.control.ping(timeout=0.5), echo.delay(1).get(60)") == [[], 1]


@shows("setting:worker_timer", "setting:worker_timer_precision")
def test_custom_timer_runs_the_calls_of_the_worker(deploy):
    code = """
        from celery.utils.timer2 import Timer

        class OwnTimer(Timer):
            def call_after(self, seconds, function, args=()):
                return super().call_after(seconds, function, (*args, self.schedule.max_interval))

        @signals.worker_ready.connect
        def schedule(sender, **_):
            sender.timer.call_after(0, note, ("longest sleep",))
    """
    # Celery uses the setting only with a broker that needs no event loop.
    site = deploy(
        code, broker_url="memory://", worker_timer="proj:OwnTimer", worker_timer_precision=0.25
    )
    site.worker("-P", "solo")
    assert site.notes("longest sleep", 1) == [0.25]


@shows("setting:worker_soft_shutdown_timeout")
def test_cold_shutdown_lets_a_running_task_finish(deploy):
    code = """
        @app.task(name="finish")
        def finish():
            block()
            note("finished")
    """
    site = deploy(code, worker_soft_shutdown_timeout=600)
    worker = site.worker()
    site.client("finish.delay()")
    site.notes("gate", 1)
    wait_for(lambda: site.client("app.control.inspect(['w@test'], timeout=60).active()['w@test']"))
    worker.send(signal.SIGQUIT)
    worker.wait_for_output("Initiating Soft Shutdown, terminating in 600 seconds")
    site.open_gate()
    assert site.notes("finished", 1) == [None]


@shows("setting:worker_enable_soft_shutdown_on_idle")
@pytest.mark.parametrize("on_idle", [True, False])
def test_idle_worker_shuts_down_softly_on_request(deploy, on_idle):
    site = deploy(worker_soft_shutdown_timeout=0.1, worker_enable_soft_shutdown_on_idle=on_idle)
    worker = site.worker()
    assert worker.stop(signal.SIGQUIT) == 0
    assert ("Initiating Soft Shutdown" in worker.output) == on_idle
