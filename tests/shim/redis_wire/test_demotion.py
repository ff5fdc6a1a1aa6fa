"""A Celery deployment follows a failover in which the old primary keeps its connections."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from kombu.exceptions import OperationalError
from tests import services
from tests.hosted_redis import HostedRedis
from tests.waiting import PATIENCE, wait_for

from taskmq.cli.probe import ask
from taskmq.transports.redis import demotion

pytestmark = pytest.mark.integration

FREQUENT_CHECKS = """
from taskmq.transports.redis import demotion
from taskmq_celery.wire import polling
demotion.PROBE_INTERVAL = polling.MIN_CHECK_INTERVAL = 0.3
"""
both_modes = pytest.mark.parametrize("hosted", ["lua", "no_lua"], indirect=True)


@pytest.fixture
def hosted(request, start_service):
    has_lua = getattr(request, "param", "lua") == "lua"
    return HostedRedis(start_service, users=[] if has_lua else [services.NO_SCRIPTING])


@pytest.fixture
def frequent_probes(monkeypatch):
    monkeypatch.setattr(demotion, "PROBE_INTERVAL", 0.05)


def app_on(site, server, **settings):
    return site.app(broker_url=server.url, result_backend=server.url, **settings)


def has_published(server):
    return "cmdstat_publish" in server.cli("INFO", "commandstats")


@pytest.mark.extended_cases("options0-lua", "options1-no_lua")
@both_modes
@pytest.mark.parametrize("options", [{}, {"expires": 600}])
def test_a_producer_sees_no_error_even_without_retries(site, hosted, options):
    app = app_on(site, hosted, task_publish_retry=False)
    for _ in range(2):
        app.send_task("mark", [1], **options)
    hosted.fail_over()
    app.send_task("mark", [1], **options)
    assert hosted.new.cli("LLEN", "celery") == "3"


@both_modes
def test_a_name_that_leads_to_a_replica_is_a_clear_error(site, hosted):
    app = app_on(site, hosted, task_publish_retry_policy={"interval_step": 0.01})
    app.send_task("mark", [1], ignore_result=True)
    hosted.demote()
    with pytest.raises(OperationalError, match="replica"):
        app.send_task("mark", [2], ignore_result=True)
    hosted.move_name()
    app.send_task("mark", [3], ignore_result=True)
    assert hosted.new.cli("LLEN", "celery") == "2"


def test_the_first_broadcast_goes_to_the_new_primary(site, hosted):
    app = app_on(site, hosted)
    app.control.enable_events()
    hosted.fail_over()
    assert not has_published(hosted.new)
    app.control.enable_events()
    assert has_published(hosted.new)


@both_modes
def test_a_result_is_stored_on_the_new_primary(site, hosted):
    backend = app_on(site, hosted).backend
    backend.store_result("before", 1, "SUCCESS")
    hosted.fail_over()
    backend.store_result("after", 2, "SUCCESS")
    assert app_on(site, hosted.new).AsyncResult("after").result == 2


@pytest.mark.parametrize("on_message", [None, print])
def test_a_waiting_caller_gets_its_result(site, hosted, frequent_probes, on_message):
    app = site.app(result_backend=hosted.url)
    with ThreadPoolExecutor(1) as threads:
        value = threads.submit(lambda: app.AsyncResult("id").get(PATIENCE, on_message=on_message))
        wait_for(lambda: hosted.old.cli("PUBSUB", "CHANNELS"), "the subscription")
        hosted.fail_over()
        wait_for(lambda: hosted.new.cli("PUBSUB", "CHANNELS"), "the new subscription")
        app_on(site, hosted.new).backend.store_result("id", 7, "SUCCESS")
        assert value.result() == 7


def test_a_monitor_keeps_receiving_events(site, hosted, frequent_probes):
    app, events = app_on(site, hosted), []

    def capture():
        with app.connection_for_read() as connection:
            receiver = app.events.Receiver(connection, handlers={"*": events.append})
            for _ in receiver.itercapture(timeout=PATIENCE, wakeup=False):
                if events:
                    break

    thread = threading.Thread(target=capture, daemon=True)
    thread.start()
    wait_for(lambda: hosted.old.cli("PUBSUB", "NUMPAT") != "0", "the subscription")
    hosted.fail_over()
    wait_for(lambda: hosted.new.cli("PUBSUB", "NUMPAT") != "0", "the new subscription")
    with app_on(site, hosted.new).events.default_dispatcher() as dispatcher:
        dispatcher.send("worker-custom")
    thread.join(PATIENCE)
    assert [each["type"] for each in events] == ["worker-custom"]


@both_modes
@pytest.mark.parametrize(
    "pool",
    [
        "prefork",
        *(pytest.param(n, marks=pytest.mark.extended) for n in ("threads", "gevent", "eventlet")),
    ],
)
def test_an_idle_worker_is_not_ready_until_the_name_moves(site, hosted, pool):
    site.tasks(FREQUENT_CHECKS)
    site.program.environment.update(CELERY_BROKER_URL=hosted.url, CELERY_RESULT_BACKEND=hosted.url)
    port = services.free_port()
    site.worker("-P", pool, "-c", "1", "--without-mingle", "--health-port", f"127.0.0.1:{port}")
    app = app_on(site, hosted)
    assert app.send_task("mark", [1]).get(PATIENCE) == 1

    def health():
        return ask(("127.0.0.1", port), "ready", PATIENCE)[1]

    hosted.demote()
    wait_for(lambda: not health().ready, "the outage")
    attempts = hosted.name.accepted + 15
    wait_for(lambda: hosted.name.accepted > attempts or health().ready, "further attempts")
    assert (health().live, health().ready) == (True, False)

    hosted.move_name()
    assert app.send_task("mark", [2]).get(PATIENCE) == 2
    assert health().ready
    wait_for(lambda: app.control.ping(limit=1, timeout=1), "an answer to ping")
    with app.connection_for_read() as connection:
        events = []
        receiver = app.events.Receiver(connection, handlers={"worker-heartbeat": events.append})
        assert any(events for _ in receiver.itercapture(timeout=PATIENCE))
