"""Keys of jobs keep their effect when encryption is switched on, and through a rotation."""

import sqlite3
from contextlib import closing

import psycopg
import pytest
from tests.engine.transports.encryption.keys import NEW, OLD, OTHER, every_store, work

from taskmq import JobState, QueueConfig, current_task
from taskmq.base import warn_once
from taskmq.cli.main import main
from taskmq.errors import IdempotencyConflict, JobSkipped
from taskmq.jobs.envelope import fingerprint, load
from taskmq.schedule import every
from taskmq.scheduler import Scheduler, Schedules
from taskmq.transport import Reservation

pytestmark = pytest.mark.integration

ROTATION = [(OLD,), (OLD, NEW), (NEW, OLD), (NEW,)]
stages = pytest.mark.parametrize("stages", [ROTATION, [(), *ROTATION]], ids=["rotate", "switch on"])
EVERYTHING = Reservation(queues={"default": 1}, worker="w", lease=60, limit=100)


def submit(app, value=1, **options):
    return app.call("echo", value).options(**options).submit()


@every_store
@stages
def test_keys_match_in_every_stage(app_with, stages):
    apps = [app_with(*keys) for keys in stages]
    for option in ("key", "unique"):
        assert len({submit(app, queue="other", **{option: "a:1"}).id for app in apps}) == 1
    for app in apps:
        with pytest.raises(IdempotencyConflict) as conflict:
            submit(app, 2, key="a:1")
        assert conflict.value.key == "a:1"
    assert apps[-1].revoke(key="a:1") == 1
    jobs = [submit(app, concurrency_key="account") for app in apps]
    assert [each.job_id for each in apps[-2].transport.reserve(EVERYTHING)] == [jobs[0].id]
    assert jobs[-1].record.held.limit.key == "account"


@every_store
@pytest.mark.parametrize("before", [(), (OLD,)], ids=["switch on", "rotate"])
def test_keys_outlive_their_job(app_with, before):
    first, second = app_with(*before, result_ttl=0), app_with(NEW, OLD)
    done = submit(first, key="paid", dedup="sent")
    work(first)
    assert submit(second, key="paid").id == done.id
    repeated, other = submit(second, dedup="sent"), submit(second, dedup="other")
    work(second)
    assert isinstance(repeated.get(0, propagate=False), JobSkipped)
    assert other.get(0) == 1


def test_only_keys_from_before_stay_plain(app_with):
    plain, app = app_with(), app_with(NEW)
    old = submit(plain, key="old", concurrency_key="old")
    calls = [app.call("echo", 1).options(key=k, concurrency_key=k) for k in ("new!", "old", "x")]
    new, repeated, _ = app.submit_many(calls)
    assert repeated.id == old.id
    stored = plain.result(new.id).record.envelope
    assert b"new!" not in stored
    assert fingerprint(load(stored)) != fingerprint(load(new.record.envelope))


def test_a_worker_alone_carries_the_hashes_to_the_new_key(app_with):
    job = submit(app_with(OLD), key="a")
    work(app_with(NEW, OLD))
    assert submit(app_with(NEW), key="a").id == job.id


def test_a_process_with_only_the_new_key_warns_and_changes_no_hash(app_with, caplog):
    job = submit(app_with(OLD), key="a")
    submit(app_with(OTHER))
    assert "add the previous key to encryption_keys" in caplog.text
    assert submit(app_with(OTHER, OLD), key="a").id == job.id
    assert submit(app_with(OTHER), key="a").id == job.id


def test_a_worker_warns_of_a_producer_without_keys(app_with, caplog, monkeypatch):
    monkeypatch.setattr(warn_once, "warned", {})
    app = app_with(NEW)
    submit(app)
    job = submit(app_with(), key="a")
    work(app)
    assert app.result(job.id).get(0) == 1
    assert "set encryption_keys in every producer" in caplog.text


@pytest.mark.parametrize("store", ["sqlite", "postgres"])
@pytest.mark.parametrize("end", ["commit", "rollback"])
def test_the_first_submit_can_be_in_a_transaction(app_with, store, url, end):
    submit(app_with(), concurrency_key="old")
    app = app_with(OLD)
    app.transport.stats()
    connect = sqlite3.connect if store == "sqlite" else psycopg.connect
    with closing(connect(url.removeprefix("sqlite:///"))) as connection:
        connection.execute("CREATE TABLE orders (id int)")
        connection.execute("INSERT INTO orders VALUES (1)")
        call = app.call("echo", 1).options(key="a", concurrency_key="old")
        assert call.submit(connection=connection).id == call.submit(connection=connection).id
        getattr(connection, end)()
    job = call.submit()
    assert job.created is (end == "rollback")
    assert submit(app_with(NEW, OLD), key="a").id == job.id


def test_a_move_without_keys_keeps_jobs_and_hashes(app_with, url, redis_url):
    submit(app_with(OLD))
    job = submit(app_with(NEW, OLD), key="a")
    work(app_with(NEW, OLD, transport=redis_url))
    assert main(["move", url, redis_url]) == 0
    target = app_with(NEW, OLD, transport=redis_url)
    assert submit(target, key="a").id == job.id
    assert work(target).succeeded == 2


def test_fair_weights_apply_to_hashed_keys(app_with):
    app = app_with(NEW, queues={"default": QueueConfig(fair_weights={"gold": 3})})
    for key in ["free"] * 8 + ["gold"] * 8:
        submit(app, fair_key=key)
    first = [load(each.envelope).fair.key for each in app.transport.reserve(EVERYTHING)][:8]
    assert first.count("gold") == 6


@every_store
def test_a_debounced_job_gets_the_last_arguments(app_with):
    apps = app_with(OLD), app_with(NEW, OLD)
    tasks = [app.task(name="d", unique="{{all}}", debounce=60)(lambda value: value) for app in apps]
    first, last = tasks[0].delay(1), tasks[1].delay(2)
    envelope = load(last.record.envelope)
    assert (envelope.id, apps[1].arguments_of(envelope)) == (first.id, ([2], {}))


@every_store
def test_steps_and_signals_continue_through_the_stages(app_with):
    runs = []

    def loop():
        job, seen = current_task(), {"signals": []}
        for item in job.iterate("items", range(3), state=seen):
            job.step("effect", runs.append, item)
            seen["signals"].append(job.wait_for("go"))
        return seen["signals"]

    apps = app_with(), app_with(OLD), app_with(NEW, OLD)
    for app in apps:
        app.task(name="loop")(loop)
    job = apps[0].call("loop").submit()
    for number, app in enumerate(apps):
        for key in range(number + 1):  # the earlier keys are repeats
            app.result(job.id).signal("go", [number, key], key=str(key))
        work(app)
    assert job.state is JobState.SUCCEEDED
    assert apps[-1].result(job.id).get(0) == [[0, 0], [1, 1], [2, 2]]
    assert runs == [0, 1, 2]


def test_schedules_get_the_new_key(app_with):
    Schedules(app_with(OLD)).add(every("echo", seconds=60, args=[1], name="added"))
    for keys in (OLD,), (NEW, OLD):
        app = app_with(*keys)
        app.schedule(every("echo", seconds=60, args=[2], name="in code"))
        Scheduler(app).run_once()
    assert [each.entry.schedule.args[0] for each in Schedules(app_with(NEW)).all()] == [1, 2]


@pytest.mark.parametrize("store", ["redis"])
@pytest.mark.parametrize("order", [1, -1])
def test_keys_match_after_redis_has_lost_a_rotated_secret(app_with, redis_server, order):
    for keys in ([OLD], [NEW, OLD], [NEW]):
        survivor = app_with(*keys)
        survivor.call("echo", 1).submit()
    redis_server.cli("FLUSHALL")
    apps = [survivor, app_with(NEW)][::order]
    assert len({app.call("echo", 1).options(key="pay").submit().id for app in apps}) == 1
