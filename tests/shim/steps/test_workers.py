"""Steps in Celery tasks, with live workers."""

import contextlib
import signal
import time

import pytest
from tests.waiting import PATIENCE, wait_for

import taskmq
from celery import chord, signals
from celery._bridge.steps import signals as mailboxes
from celery.exceptions import TaskRevokedError
from taskmq.errors import JobFinished, UnknownJob
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.transport import checkpoints_of

pytestmark = pytest.mark.integration


def extended(*values):
    return pytest.param(*values, marks=pytest.mark.extended)


def observe(**_):
    """A publish signal makes canvases advance step by step."""


def a_suspension_reports_nothing(shop):
    result = shop.tasks["fulfil"].apply_async((7,), link_error=shop.tasks["errback"].s())
    shop.wait_until_waiting(result)
    assert result.state == "PENDING"
    result.signal("approval", 1)
    assert result.get(PATIENCE) == 8
    wait_for(lambda: shop.notes("task_postrun", result.id, "SUCCESS"))
    assert [
        words[0] for words in shop.notes() if words[0] != "task_postrun" and result.id in words
    ] == ["task_success"]
    assert shop.notes("task_postrun", result.id, "SUSPENDED")
    assert len(shop.notes("charged", 7)) == 1
    with pytest.raises(JobFinished):
        result.signal("approval", 2)


def a_caught_suspension_stands(shop):
    for how in ("return", "replace"):
        result = shop.tasks["swallow"].delay(how)
        shop.wait_until_waiting(result)
        shop.app.engine.result(result.id).signal("approval", how)
        assert result.get(PATIENCE) == how
        assert not shop.notes("task_retry", result.id)


def canvases_wait(shop):
    fulfil, total = shop.tasks["fulfil"], shop.tasks["total"]
    chained = (fulfil.s(10) | fulfil.s()).delay()
    joined = chord([fulfil.s(20), fulfil.s(30)])(total.s())
    chained.signal("approval", 2)  # before its turn
    for each in (chained.parent, *joined.parent.results):
        shop.wait_until_waiting(each)
        assert not joined.ready()
        each.signal("approval", 1)
    assert (chained.get(PATIENCE), joined.get(PATIENCE)) == (13, 52)


def retries_keep_the_steps(shop):
    assert shop.tasks["flaky"].delay(40).get(PATIENCE) == [3, "twice"]
    assert len(shop.notes("charged", 40)) == 1


def signals_follow_a_task_to_its_next_job(shop):
    for how in ("retry", "replace"):
        result = shop.tasks["late_waiter"].delay(how)
        wait_for(lambda r=result: shop.notes("task_postrun", r.id, "SUSPENDED"))
        result.signal("approval", how)
        assert result.get(PATIENCE) == how


def unconsumed_signals_pass_through_replacements(shop):
    results = [shop.tasks["renews"].delay(2) for _ in range(4)]
    for year in range(3):
        for result in results:
            result.signal("approval", year)
    assert [result.get(PATIENCE) for result in results] == [2] * 4


def steps_return_results(shop):
    *ids, native = shop.tasks["notifies"].delay().get(PATIENCE)
    assert [shop.app.AsyncResult(each).get(PATIENCE) for each in ids] == [3, 3, 4]
    assert shop.app.engine.result(native).get(PATIENCE) == {"order": 5}


def children_are_signatures(shop):
    assert shop.tasks["parent"].delay().get(PATIENCE) == [2, 4, [6, 8], 8, "no stock", "no stock"]
    assert not [words for words in shop.notes() if words[-1].startswith("taskmq.")]
    assert len(shop.notes("sent", "refuse")) in (0, 2)


def revoking_reaches_the_children(shop):
    result, child = shop.tasks["patient_parent"].delay("kid"), shop.app.AsyncResult("kid")
    shop.wait_until_waiting(result, "run")
    shop.wait_until_waiting(child)
    result.revoke()
    for each in (result, child):
        with pytest.raises(TaskRevokedError):
            each.get(PATIENCE)
        wait_for(lambda r=each: r.backend.get_state(r.id) == "REVOKED")


def async_and_native_tasks(shop):
    result = shop.tasks["fulfil_async"].delay(50)
    native = shop.app.engine.tasks["native_fulfil"].submit(60)
    for each in (result, native):
        shop.wait_until_waiting(each)
        each.signal("approval", 1)
    assert (result.get(PATIENCE), native.get(PATIENCE)) == (102, 161)
    assert len(shop.notes("charged", 50)) == len(shop.notes("charged", 60)) == 1


@pytest.mark.parametrize(
    ("broker", "pool", "hooked"),
    [
        ("redis", "prefork", ""),
        ("redis_without_lua", "prefork", ""),
        extended("sqlite", "asyncio", ""),
        extended("postgres", "threads", ""),
        ("redis", "gevent", "worker"),
        extended("redis+messages", "asyncio", ""),
        extended("redis+prefix", "solo", ""),
        extended("redis+pickle", "threads", ""),
        extended("sqlite", "prefork", "both"),
        extended("cluster", "prefork", ""),
        extended("rabbitmq", "prefork", ""),
        extended("rabbitmq+messages", "threads", ""),
    ],
)
def test_tasks_suspend_and_resume(request, deploy, broker, pool, hooked):
    shop = deploy(broker)
    if hooked == "both":
        signals.before_task_publish.connect(observe)
        request.addfinalizer(lambda: signals.before_task_publish.disconnect(observe))
    early = shop.tasks["fulfil"].delay(1)
    early.signal("approval", 2, key="form")
    early.signal("approval", 5, key="form")
    worker = shop.start(pool, STEPS_HOOKED=hooked, C_FORCE_ROOT="1")
    try:
        assert early.get(PATIENCE) == 3
        a_suspension_reports_nothing(shop)
        a_caught_suspension_stands(shop)
        canvases_wait(shop)
        retries_keep_the_steps(shop)
        signals_follow_a_task_to_its_next_job(shop)
        unconsumed_signals_pass_through_replacements(shop)
        steps_return_results(shop)
        children_are_signatures(shop)
        revoking_reaches_the_children(shop)
        async_and_native_tasks(shop)
    except BaseException:
        print(*worker.lines[-25:], sep="\n")
        raise
    assert worker.stop() == 0
    assert not shop.app.engine.transport.documents("celery.mailbox", [early.id])


@pytest.mark.parametrize(
    "broker",
    ["redis+messages", "redis+pickle", "redis_without_lua+messages", "rabbitmq+messages"],
)
def test_signals_reach_a_replacement_that_is_taken_after_its_task_has_ended(deploy, broker):
    shop = deploy(broker)
    result = shop.tasks["renews"].delay(2)
    for year in range(3):
        result.signal("approval", year)
    shop.start("solo", C_FORCE_ROOT="1")
    assert result.get(PATIENCE) == 2


@pytest.mark.parametrize("broker", ["redis+messages", extended("rabbitmq+messages")])
def test_a_signal_that_an_earlier_job_consumed_is_not_delivered_again(deploy, broker):
    """Its sender is slow, and gives it to the job after the one that took it from the mailbox."""
    shop = deploy(broker)
    result, store = shop.tasks["renews"].delay(1), shop.app.engine.transport
    result.signal("approval", "first")
    late = mailboxes._read(shop.app, [result.id])[result.id].signals
    shop.start("solo")
    wait_for(lambda: mailboxes._is_continued(shop.app, result.id))
    wait_for(lambda: shop.notes("task_postrun", result.id, "SUSPENDED"))
    shop.wait_until_waiting(result)
    assert checkpoints_of(store).wake(result.id, late)
    with contextlib.suppress(JobFinished):
        result.signal("approval", "second")
    assert result.get(PATIENCE) == "second"


def test_a_task_that_a_message_has_replaced_can_be_revoked_while_it_waits(deploy):
    shop = deploy("redis+messages")
    result = shop.tasks["renews"].delay(1)
    result.signal("approval", 0)
    shop.start("solo")
    wait_for(lambda: shop.notes("task_postrun", result.id, "SUSPENDED"))
    shop.wait_until_waiting(result)
    result.revoke()
    wait_for(lambda: result.state == "REVOKED")


@pytest.mark.parametrize(
    ("broker", "pool"),
    [
        ("redis", "prefork"),
        *(extended("sqlite", pool) for pool in ("threads", "solo", "gevent", "asyncio")),
        extended("redis_without_lua", "prefork"),
    ],
)
def test_an_iteration_continues_after_a_warm_shutdown(deploy, broker, pool):
    shop = deploy(broker)
    worker, result = shop.start(pool), shop.tasks["import_rows"].delay()
    wait_for(lambda: shop.notes("row", 3))
    assert worker.stop(signal.SIGTERM) == 0
    done = len(shop.notes("row"))
    (shop.program.folder / "enough").touch()
    shop.start(pool)
    assert result.get(PATIENCE) == done
    assert shop.notes("row") == [[str(row)] for row in range(done + 1)]


@pytest.mark.parametrize("broker", ["redis", extended("redis_without_lua")])
def test_a_rollback_names_suspended_tasks_and_their_children(deploy, broker):
    shop = deploy(broker)
    worker = shop.start("threads")
    parent = shop.tasks["patient_parent"].delay("kid")
    shop.wait_until_waiting(shop.app.AsyncResult("kid"))
    shop.wait_until_waiting(parent, "run")
    worker.stop()
    rollback = shop.program.celery("-A", "proj", "rollback")
    assert rollback.returncode == 1, rollback.stderr
    assert "Returned 0 tasks" in rollback.stdout
    assert f"job {parent.id}: patient_parent uses steps" in rollback.stdout
    assert "job kid: swallow " in rollback.stdout


@pytest.mark.extended
@pytest.mark.parametrize("broker", ["redis", "sqlite", "redis_without_lua"])
def test_a_suspended_at_most_once_task_outlives_its_expiry_and_its_worker(deploy, broker):
    shop = deploy(broker)
    worker = shop.start("threads")
    result = shop.tasks["brief"].apply_async((0,), expires=5)
    expired_at = time.time() + 5
    shop.wait_until_waiting(result)
    worker.kill()
    shop.start("threads")
    wait_for(lambda: time.time() > expired_at)
    result.signal("approval", "late")
    assert result.get(PATIENCE) == "late"


@pytest.mark.parametrize("broker", [extended("sqlite"), extended("redis")])
def test_commands_see_a_suspended_task(deploy, broker):
    shop = deploy(broker)
    shop.start("threads")
    result = shop.tasks["swallow"].delay("plain")
    shop.wait_until_waiting(result)
    sleeping = shop.tasks["brief"].delay(3600)
    shop.wait_until_waiting(sleeping, "sleep")
    (scheduled,) = shop.app.control.inspect(timeout=PATIENCE, limit=1).scheduled().values()
    assert [each["request"]["id"] for each in scheduled] == [sleeping.id]
    assert shop.program.celery("-A", "proj", "doctor").returncode == 0
    assert "Purged 2 messages" in shop.program.celery("-A", "proj", "purge", "-f").stdout
    assert not shop.app.engine.result(result.id).steps.steps


@pytest.mark.parametrize(
    "broker", [extended("sqlite"), extended("redis"), extended("redis_without_lua")]
)
def test_a_task_without_a_result_gets_its_signal(deploy, broker):
    shop = deploy(broker, result_backend=None)
    result = shop.tasks["silent"].delay()
    result.signal("approval", "yes")
    shop.start("threads")
    wait_for(lambda: shop.notes("silent", "yes"))
    wait_for(
        lambda: not shop.app.engine.transport.find(JobFilter(states=(taskmq.JobState.RUNNING,)))
    )
    with pytest.raises((JobFinished, UnknownJob)):
        result.signal("approval", "again")


@pytest.mark.extended
def test_a_broker_without_a_store_names_the_setting(deploy):
    shop = deploy("rabbitmq+alone")
    shop.start("threads")
    result = shop.tasks["brief"].delay(0)
    with pytest.raises(taskmq.ConfigError, match=r"broker_transport_options=.*state"):
        result.signal("approval")
    with pytest.raises(Exception, match=r"'brief' uses steps.*broker_transport_options"):
        result.get(PATIENCE)


@pytest.mark.cell("steps", "publish hooks")
@pytest.mark.cell("steps", "expiry")
@pytest.mark.parametrize(
    ("broker", "hooked"),
    [("redis", "worker"), extended("sqlite", "worker"), extended("rabbitmq", "worker")],
)
def test_a_retry_does_not_bring_back_the_expiry(deploy, broker, hooked):
    shop = deploy(broker)
    shop.start("threads", STEPS_HOOKED=hooked)
    task = shop.tasks["outlives_its_expiry"]
    results = [task.apply_async((change,), expires=3600) for change in ("nothing", "args")]
    for result in results:
        shop.wait_until_waiting(result)
        result.signal("approval")
        wait_for(lambda r=result: shop.notes("task_retry", r.id))
        shop.wait_until_waiting(result)
        (job,) = shop.app.engine.transport.get([result.id])
        assert load(job.envelope).expires_at is None
        result.signal("delivery")
        assert result.get(PATIENCE) == "shipped"
    assert len(shop.notes("charged")) == 2
