"""Hooks of async tasks use the ORM, and jobs in tests see the test's transaction."""

import asyncio
import threading

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import SynchronousOnlyOperation
from django.db import connection, transaction
from shop.models import Order

from taskmq import App, Config, current_task
from taskmq.base.drivers.django_private import replace_loop_check
from taskmq.testing import eager, worker_for
from taskmq.worker import Worker


@pytest.fixture
def app():
    Order.objects.all().delete()
    with App(Config(transport="memory://", concurrency=4, async_connections=2)) as app:
        yield app


def counting_tasks(app, seen):
    """Each place notes how many orders it sees."""

    def count(*_):
        seen.append(Order.objects.count())

    async def acount(*_):
        seen.append(await Order.objects.acount())

    @app.task(before_start=count, on_success=acount, after_return=count)
    async def with_both():
        await acount()
        await current_task().astep("count", count)

    return [
        with_both,
        app.task(name="async", on_success=count)(acount),
        app.task(name="plain", on_success=acount)(count),
    ]


def test_a_plain_hook_has_the_orm_and_the_loop_and_runs_once(app):
    calls, errors, drivers = [], [], []

    def record(task, ctx, *_):
        calls.append(asyncio.get_running_loop())
        with transaction.atomic():
            Order.objects.create()
        drivers.append(connection.connection)

    @app.task(before_start=record, on_failure=record, after_return=record)
    async def fail():
        try:
            Order.objects.count()
        except SynchronousOnlyOperation as error:
            errors.append(error)
            raise

    fail.submit_many([()] * 10)
    assert Worker(app).run_until_idle(60).processed == 10
    assert (len(calls), Order.objects.count(), len(errors)) == (30, 30, 10)
    assert all(each.closed for each in drivers)


def test_a_worker_gives_every_hook_the_orm(app):
    seen = []
    Order.objects.create()
    for task in counting_tasks(app, seen):
        task.delay()
    assert Worker(app).run_until_idle(60).succeeded == 3
    assert seen == [1] * 9


@pytest.mark.parametrize("way", ["eager", "worker", "async test", "async test that blocks"])
def test_jobs_see_the_open_transaction_of_a_test(app, way):
    seen = []
    tasks = counting_tasks(app, seen)
    with transaction.atomic(), worker_for(app) as worker:
        Order.objects.create()
        if way == "eager":
            with eager(app):
                for task in tasks:
                    task.delay()
        else:
            for task in tasks:
                task.delay()

            async def blocking():
                worker.run_until_idle(60)

            if way == "worker":
                worker.run_until_idle(60)
            else:
                async_to_sync(worker.arun_until_idle if way == "async test" else blocking)()
        transaction.set_rollback(True)
    assert seen == [1] * 9


def test_a_job_that_an_eager_async_job_submits_runs_after_it(app):
    order = []
    child = app.task(name="child")(lambda: order.append(Order.objects.count()))

    @app.task
    async def parent():
        child.delay()
        await child.adelay()
        order.append("parent")

    with transaction.atomic(), eager(app):
        Order.objects.create()
        parent.delay()
        transaction.set_rollback(True)
    assert order == ["parent", 1, 1]


def test_eager_jobs_of_an_async_test_see_its_transaction(app):
    seen = []
    tasks = counting_tasks(app, seen)

    async def async_test():
        await tasks[0].adelay()
        await tasks[1].asubmit()
        await tasks[2].asubmit_many([()])

    with transaction.atomic(), eager(app):
        Order.objects.create()
        async_to_sync(async_test)()
        transaction.set_rollback(True)
    assert seen == [1] * 9


def test_a_hooks_row_does_not_join_the_transaction_of_another_job_in_a_test(app):
    is_inside, has_returned = threading.Event(), threading.Event()

    @app.task(on_success=lambda *_: Order.objects.create())
    async def first():
        await asyncio.to_thread(is_inside.wait, 60)
        asyncio.get_running_loop().call_soon(has_returned.set)

    @app.task
    @transaction.atomic
    def second():
        is_inside.set()
        has_returned.wait(60)
        raise ValueError("rolled back")

    with worker_for(app) as worker:
        first.delay(), second.delay()
        worker.run_until_idle(60)
    assert Order.objects.count() == 1


def test_without_djangos_private_check_a_warning_names_the_feature(caplog):
    replace_loop_check(object(), pytest.fail)
    assert "plain hook of an async task" in caplog.text
