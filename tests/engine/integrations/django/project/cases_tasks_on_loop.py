"""Async tasks of django.tasks in the asyncio pool, and ``aenqueue``."""

import asyncio
import logging
import threading
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
from asgiref.local import Local
from asgiref.sync import SyncToAsync, async_to_sync, sync_to_async
from cases_tasks_backend import finish
from django import test as django_test
from django.conf import settings
from django.db import connections, transaction
from django.tasks import signals
from django.utils.functional import SimpleLazyObject
from django.utils.json import normalize_json
from shop import framework_tasks as tasks
from shop.models import Order

from taskmq import Middleware, current_task
from taskmq.errors import SoftTimeLimit
from taskmq.integrations.django import TaskmqBackend, app
from taskmq.jobs.envelope import load
from taskmq.testing import worker_for

LOOP_THREAD = "taskmq-asyncio"
logger = logging.getLogger("django.tasks")


def thread_name():
    return threading.current_thread().name


def enqueue(function):
    tasks.scripts[function.__name__] = function
    return tasks.scripted.enqueue(function.__name__)


def run(function):
    return finish(enqueue(function), "asyncio")


def is_stored(result):
    return app.result(result.id).record is not None


@contextmanager
def connected(receiver, to=(signals.task_started, signals.task_finished)):
    with ExitStack() as stack:
        for signal in to:
            signal.connect(receiver)
            stack.callback(signal.disconnect, receiver)
        yield


@pytest.fixture(autouse=True)
def log_handlers(monkeypatch):
    """The handlers of Django's logger, without those of pytest."""
    monkeypatch.setattr(logger, "handlers", [])
    monkeypatch.setattr(logger, "parent", logging.Logger("isolated", logging.INFO))  # noqa: LOG001
    return logger.handlers


@pytest.fixture
def hops(monkeypatch):
    """The functions that ``sync_to_async`` has called."""
    called, original = [], SyncToAsync.__call__

    async def counting(self, *args, **kwargs):
        called.append(self.func)
        return await original(self, *args, **kwargs)

    monkeypatch.setattr(SyncToAsync, "__call__", counting)
    return called


async def where():
    return thread_name()


async def fail():
    raise KeyError


async def too_large():
    return "x" * app.config.max_result_bytes


def test_a_job_and_its_log_lines_need_no_thread(hops, log_handlers, tmp_path):
    log_handlers.append(logging.FileHandler(tmp_path / "log"))
    result = run(where)
    lines = [each for each in (tmp_path / "log").read_text().splitlines() if result.id in each]
    assert [each.rpartition("=")[2] for each in lines] == ["RUNNING", "SUCCESSFUL"]
    assert (result.return_value, hops) == (LOOP_THREAD, [])


@pytest.mark.parametrize("part", ["handler", "filter", "formatter"])
def test_logging_can_use_the_orm(log_handlers, part):
    def store(_, record):
        return str(Order.objects.create(status=f"{record.args[0]} {record.args[2]}"))

    handler = logging.StreamHandler()
    if part == "handler":
        handler = type("Storing", (logging.StreamHandler,), {"emit": store})()
    elif part == "filter":
        handler.addFilter(partial(store, None))
    else:
        handler.setFormatter(type("Storing", (logging.Formatter,), {"format": store})())
    log_handlers.append(handler)
    failed = enqueue(fail)
    for result, last in ((run(where), "SUCCESSFUL"), (failed, "FAILED")):
        rows = Order.objects.filter(status__startswith=result.id).order_by("pk")
        assert [each.status.split()[1] for each in rows] == ["RUNNING", last]


@pytest.mark.parametrize(("function", "errors"), [(where, []), (fail, [KeyError]), (too_large, [])])
def test_plain_receivers_share_a_thread_whose_connection_is_closed(function, errors):
    local, seen, on_loop = Local(), [], set()

    def plain(signal, task_result, **_):
        if signal is signals.task_started:
            local.job = task_result.id
        Order.objects.count()
        state = app.result(local.job).record.state
        seen.append((task_result.status, state.name, connections["default"]))

    async def awaited(**_):
        on_loop.add(thread_name())

    with connected(plain), connected(awaited):
        result = run(function)
    assert [each.exception_class for each in result.errors] == errors
    connection = seen[0][2]
    assert seen[0] == ("RUNNING", "RUNNING", connection)
    assert seen[-1] == (result.status, "RUNNING", connection)
    assert (connection.connection, on_loop) == (None, {LOOP_THREAD})


@pytest.mark.parametrize("pool", ["threads", "asyncio"])
def test_a_receiver_cannot_fail_a_job(pool):
    def broken(**_):
        raise KeyError

    with connected(broken), connected(partial(broken)):
        assert finish(enqueue(where), pool).status == "SUCCESSFUL"


def test_the_timeout_cancels_the_function_but_no_receiver():
    async def slow(**_):
        await asyncio.sleep(current_task().remaining() + 0.05)

    with connected(slow, [signals.task_finished]):
        result = finish(tasks.async_flaky.enqueue(1), "asyncio")
    assert (result.status, result.attempts) == ("SUCCESSFUL", 1)
    assert finish(tasks.hang.enqueue(), "asyncio").errors[-1].exception_class is SoftTimeLimit


def test_jobs_do_not_share_a_thread():
    barrier = threading.Barrier(3)

    async def meet():
        return await sync_to_async(barrier.wait)(60)

    results = [enqueue(meet) for _ in range(3)]
    with worker_for(app, pool="asyncio", concurrency=3) as worker:
        worker.run_until_idle()
    assert {tasks.scripted.get_result(each.id).return_value for each in results} == {0, 1, 2}


def test_earlier_attempts_are_read_off_the_loop(monkeypatch):
    readers, original = [], app.result
    monkeypatch.setattr(app, "result", lambda job: readers.append(thread_name()) or original(job))
    assert finish(tasks.async_flaky.enqueue(3), "asyncio").return_value == 2
    assert len(readers) == 2
    assert LOOP_THREAD not in readers


def test_lazy_values_can_run_queries():
    async def lazy():
        return SimpleLazyObject(lambda: [Order.objects.count()])

    expected = [Order.objects.count()]
    assert asyncio.run(tasks.extend.aenqueue(asyncio.run(lazy()))).args == [expected]
    assert run(lazy).return_value == expected


@pytest.mark.parametrize("value", [(1, None, 2.5), [b"a"], {b"k": 1}, {"k": (1,)}, range(2), {}])
def test_values_are_normalized_as_django_does(value):
    from taskmq.integrations.django.task_calls import normalized

    assert normalized(value) == normalize_json(value)
    assert normalized(value) is not value


def test_aenqueue_needs_no_sync_thread_outside_transactions(hops):
    async def main():
        for _ in range(10):  # until the loop has a connection
            await tasks.add.aenqueue(0, 0)
        hops.clear()
        return await tasks.add.using(priority=37).aenqueue(1, b=2)

    Order.objects.count()
    result = asyncio.run(main())
    assert not hops
    header = {"backend": "default", "priority": 37, "run_after": None}
    assert load(app.result(result.id).record.envelope).headers == {"django_tasks": header}
    assert finish(result).return_value == 3


def enqueue_below_a_block(commits):
    with transaction.atomic("other"):
        result = async_to_sync(tasks.add.aenqueue)(1, 2)
        assert not is_stored(result)
        transaction.set_rollback(not commits, "other")
    return result


def enqueue_beside_a_block(commits):
    async def main():
        block = transaction.atomic()
        await sync_to_async(block.__enter__)()
        result = await asyncio.create_task(tasks.add.aenqueue(1, 2))
        assert not is_stored(result)
        await sync_to_async(block.__exit__)(None if commits else KeyError, None, None)
        return result

    return asyncio.run(main())


@pytest.mark.parametrize("commits", [True, False])
@pytest.mark.parametrize("program", [enqueue_below_a_block, enqueue_beside_a_block])
def test_aenqueue_follows_the_transaction(program, commits):
    assert is_stored(program(commits)) == commits


def test_aenqueue_ignores_the_transaction_of_an_unrelated_thread():
    with transaction.atomic():
        assert is_stored(asyncio.run(tasks.add.aenqueue(1, 2)))


def test_the_callbacks_of_aenqueue_can_be_captured():
    with transaction.atomic():
        with django_test.TestCase.captureOnCommitCallbacks(execute=True):
            result = async_to_sync(tasks.add.aenqueue)(1, 2)
            assert not is_stored(result)
        assert is_stored(result)
        transaction.set_rollback(True)


def test_the_projects_code_in_aenqueue_runs_in_the_sync_thread():
    threads = []

    class Noting(Middleware):
        def before_submit(self, call):
            threads.append(thread_name())

    class Backend(TaskmqBackend):
        def enqueue(self, task, args, kwargs):
            threads.append(thread_name())

    async_to_sync(Backend("default", {}).aenqueue)(tasks.add, (1, 2), {})
    with connected(lambda **_: threads.append(thread_name()), [signals.task_enqueued]):
        async_to_sync(tasks.add.aenqueue)(1, 2)
    app.add_middleware(noting := Noting())
    async_to_sync(tasks.add.aenqueue)(1, 2)
    app._runtime.middleware.remove(noting)
    assert threads == [thread_name()] * 3


def test_enqueue_follows_changed_settings():
    tasks.add.enqueue(1, 2)
    with django_test.override_settings(TASKMQ=settings.TASKMQ | {"RESULT_TTL": 77}):
        assert load(app.result(tasks.add.enqueue(1, 2).id).record.envelope).result_ttl == 77


def test_an_eager_async_task():
    with django_test.override_settings(TASKMQ={"EAGER": True}):
        result = asyncio.run(tasks.create_order.aenqueue())
        assert tasks.create_order.get_result(result.id).return_value == 1
