"""A Celery deployment follows the sentinels, and waits for replicas."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from secrets import token_hex
from types import SimpleNamespace

import pytest
from kombu.exceptions import OperationalError
from tests import services
from tests.switched_redis import SwitchedRedis, calls, follow
from tests.waiting import PATIENCE, wait_for

from celery import chord
from celery import group as celery_group
from celery._bridge.control.doctor import examine
from celery._bridge.publishing.republishing import resuming
from celery.exceptions import ImproperlyConfigured
from taskmq.transports.redis import replicas, replication, sentinels
from taskmq_celery.wire.redis import sentinel_pools

pytestmark = pytest.mark.integration
both_modes = pytest.mark.parametrize("lua", ["on", "off"])
both_paths = pytest.mark.parametrize("options", [{}, {"expires": 600}], ids=["plain", "kombu"])


@pytest.fixture
def group(start_service, monkeypatch):
    for module in (replicas, replication):  # a paused replica is not left out
        monkeypatch.setattr(module, "MAX_LAG", PATIENCE)
    return SwitchedRedis(start_service)


def settings_for(group, **options):
    return {
        "broker_url": group.celery_url,
        "broker_transport_options": group.celery_options | options,
        "result_backend": group.celery_url,
        "result_backend_transport_options": group.celery_options,
    }


def app_with_worker(site, settings):
    for name in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"):
        del site.program.environment[name]
    site.tasks(f"app.conf.update({settings!r})")
    site.worker("-P", "threads")
    return site.app(**settings)


def send(app, **options):
    return app.send_task("mark", [1], ignore_result=True, **options)


@both_paths
def test_the_first_publish_goes_to_the_new_primary(site, group, monkeypatch, options):
    monkeypatch.setattr(sentinels, "CHECK_INTERVAL", 0)
    monkeypatch.setattr(sentinels, "CHECK_TIMEOUT", PATIENCE)
    app = site.app(**settings_for(group), task_publish_retry=False)
    for _ in range(2):
        send(app, **options)
    group.switch()
    send(app, **options)
    assert [each.cli("LLEN", "celery") for each in (group.old, group.new)] == ["2", "1"]


@both_modes
def test_tasks_results_and_control_move_while_the_old_primary_is_writable(site, group, lua):
    app = app_with_worker(site, settings_for(group, lua=lua))
    app.send_task("mark", ["before"]).get(PATIENCE)
    wait_for(lambda: app.control.ping(limit=1))
    group.switch()
    wait_for(lambda: calls(group.new, "psubscribe"))
    wait_for(lambda: send(app) and calls(group.new, "lpush"))
    after = app.send_task("mark", ["after"])
    after.get(PATIENCE)
    assert group.new.cli("EXISTS", f"celery-task-meta-{after.id}") == "1"
    wait_for(lambda: app.control.ping(limit=1))
    assert group.old.cli("ROLE").startswith("master")


@both_modes
def test_a_delayed_task_that_reached_only_the_old_primary_runs(site, group, lua):
    app = app_with_worker(site, settings_for(group, lua=lua))
    app.send_task("mark", ["delayed"], countdown=5, ignore_result=True)
    app.send_task("mark", ["plain"], ignore_result=True)
    site.notes(1)
    group.switch()
    assert set(site.notes(2)) == {"delayed", "plain"}


@both_modes
def test_tasks_and_chords_run_although_their_producer_stays_on_the_old_primary(site, group, lua):
    app = app_with_worker(site, settings_for(group, lua=lua))
    old = site.app(broker_url=group.old.url, result_backend=group.old.url, taskmq_wire="celery")
    new = site.app(broker_url=group.new.url, result_backend=group.new.url, taskmq_wire="celery")
    app.send_task("mark", ["before"]).get(PATIENCE)
    parts = [old.signature("mark", [number]) for number in range(3)]
    group.switch()
    new.send_task("mark", ["moved"]).get(PATIENCE)
    late = old.send_task("mark", ["late"], priority=6)
    joined = chord(parts, old.signature("mark"), app=old).delay()
    assert [new.AsyncResult(each.id).get(PATIENCE) for each in (late, joined)] == [
        "late",
        [0, 1, 2],
    ]
    assert sorted(site.notes(7)) == ["0", "1", "2", "[0, 1, 2]", "before", "late", "moved"]


@pytest.mark.parametrize("fault", [None, "kill", "pause"])
def test_a_chord_part_is_counted_whether_or_not_the_old_primary_answers(
    site, start_service, monkeypatch, fault
):
    monkeypatch.setattr(sentinels, "CHECK_INTERVAL", 0)
    monkeypatch.setattr(sentinels, "CHECK_TIMEOUT", PATIENCE)
    monkeypatch.setattr(sentinel_pools, "OLD_PRIMARY_TIMEOUT", 0.1 if fault else PATIENCE)
    group = SwitchedRedis(start_service, password=token_hex())
    app = site.app(**settings_for(group))
    nested = app.GroupResult("inner", [app.AsyncResult("second")])
    app.backend.apply_chord(("g", [app.AsyncResult("first"), nested]), None)
    app.backend.set_chord_size("g", 2)
    group.switch()
    if fault:
        getattr(group.old, fault)()
    request = SimpleNamespace(id="first", group="g", group_index=0)
    app.backend.on_chord_part_return(request, "SUCCESS", 1)
    key = "celery-taskset-meta-g"
    assert group.new.cli("ZCARD", f"{key}.j") == "1"
    assert group.new.cli("EXISTS", key, f"{key}.s") == ("0" if fault else "2")


@both_modes
def test_a_worker_leaves_a_listed_server_that_has_become_a_replica(site, start_service, lua):
    first, second = (start_service(services.Redis) for _ in range(2))
    url = f"{first.url}?lua={lua};{second.url}?lua={lua}"
    site.program.environment["CELERY_BROKER_URL"] = url
    site.worker()
    app = site.app(broker_url=url)
    send(app)
    site.notes(1)
    first.cli("REPLICAOF", "127.0.0.1", second.port)
    send(app)
    assert len(site.notes(2)) == 2


@pytest.mark.extended_cases("plain-off", "kombu-on")
@both_modes
@both_paths
def test_an_unconfirmed_publish_is_repeated_on_the_new_primary(site, group, lua, options):
    replica = group.add_replica(group.old)
    group.add_replica(group.new)
    app = site.app(**settings_for(group, lua=lua, socket_timeout=PATIENCE))
    send(app, **options)
    replica.pause()
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(send, app, **options)
        wait_for(lambda: group.old.cli("LLEN", "celery") == "2")
        assert not waiting.done()
        group.switch()
        waiting.result(PATIENCE)
    assert group.new.cli("LLEN", "celery") == "1"


@both_modes
def test_a_publish_without_replicas_raises_and_stores_nothing(site, server, lua):
    url = f"{server.url}?lua={lua}&timeout=1;{server.url}?min_replicas=1"
    app = site.app(broker_url=url, task_publish_retry=False)
    with pytest.raises(OperationalError, match="0 of the 1 replicas that min_replicas requires"):
        send(app)
    assert server.cli("LLEN", "celery") == "0"


@both_modes
def test_a_group_waits_once(site, server, start_service, lua):
    replica = follow(start_service(services.Redis), server)
    url = f"{server.url}?lua={lua}"
    app = site.app(broker_url=url, result_backend=url)
    celery_group([app.signature("mark", [n]) for n in range(20)], app=app).delay()
    assert (calls(server, "wait"), replica.cli("LLEN", "celery")) == (1, "20")


def test_a_group_is_repeated_on_the_new_primary(site, group):
    group.add_replica(group.old).pause()
    group.add_replica(group.new)
    app = site.app(**settings_for(group, socket_timeout=PATIENCE))
    tasks = celery_group([app.signature("mark", [n]) for n in range(5)], app=app)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(tasks.delay)
        wait_for(lambda: calls(group.old, "wait"))
        group.switch()
        waiting.result(PATIENCE)
    assert group.new.cli("LLEN", "celery") == "5"


def publish_in_two_attempts(app, options, between=lambda: None):
    """As a worker does with a task's successors: an outage interrupts a group of 6 after 4."""
    tasks = celery_group([app.signature("mark", [n], **options) for n in range(6)], app=app)
    tasks.freeze()
    published, send_task = Counter(), app.send_task

    def interrupted(name, args, *others, **named):
        if args == (4,):
            raise OperationalError("outage")
        return send_task(name, args, *others, **named)

    app.send_task = interrupted
    with resuming(published), pytest.raises(OperationalError, match="outage"):
        tasks.delay()
    del app.send_task
    between()
    with resuming(published):
        tasks.delay()


@both_modes
@both_paths
@pytest.mark.parametrize("has_replica", [False, True])
def test_a_resumed_group_pushes_each_task_once(
    site, server, start_service, lua, options, has_replica
):
    if has_replica:
        follow(start_service(services.Redis), server)
    publish_in_two_attempts(site.app(broker_url=f"{server.url}?lua={lua}"), options)
    assert server.cli("LLEN", "celery") == "6"


@both_paths
def test_a_resumed_group_repeats_what_no_replica_had_confirmed(site, group, monkeypatch, options):
    monkeypatch.setattr(sentinels, "CHECK_INTERVAL", 0)
    monkeypatch.setattr(sentinels, "CHECK_TIMEOUT", PATIENCE)
    group.add_replica(group.old).pause()
    publish_in_two_attempts(site.app(**settings_for(group)), options, group.switch)
    assert group.new.cli("LLEN", "celery") == "6"


def test_a_batch_of_kombus_waits_only_where_there_are_replicas(site, server, start_service):
    def buffered():
        app = site.app(broker_url=server.url)
        with app.producer_or_acquire() as producer, producer.batch():
            send(app, producer=producer)
            return server.cli("LLEN", "celery") == "0"

    assert buffered()
    server.cli("DEL", "celery")
    follow(start_service(services.Redis), server)
    assert (buffered(), calls(server, "wait")) == (False, 1)


def test_doctor_shows_the_wait(site, server, start_service):
    def shown(query=""):
        app = site.app(broker_url=server.url + query, taskmq_wire="celery")
        return next(each.text for each in examine(app) if each.subject == "replicas")

    assert "does not wait" in shown()
    follow(start_service(services.Redis), server)
    assert "until 1 of the primary's replicas" in shown()
    assert "min_replicas=0" in shown("?min_replicas=0")


def test_a_wrong_count_is_refused(site):
    with pytest.raises(ImproperlyConfigured, match="min_replicas must be a number"):
        send(site.app(broker_transport_options={"min_replicas": "all"}))


def test_kombus_connections_have_a_timeout(site):
    with site.app().connection_for_write() as connection:
        assert connection.default_channel.pool.get_connection().socket_timeout == 120
