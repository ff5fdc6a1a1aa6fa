"""Submitting inside atomic()."""

import asyncio
from contextlib import contextmanager, suppress
from contextvars import copy_context

import pytest
from asgiref.sync import ThreadSensitiveContext, async_to_sync, sync_to_async
from django.conf import settings
from django.db import transaction
from django.db.models.signals import post_save
from django.test import Client, TestCase, override_settings
from shop.models import Order
from shop.tasks import echo, ship

from taskmq import App, Config
from taskmq.errors import EncodeError, TransportUnavailable, UnknownDependency
from taskmq.integrations.django import DjangoApp, app, outside_transaction
from taskmq.records import JobFilter
from taskmq.testing import eager, isolated, worker_for
from taskmq.workflow import Workflow, chain


@contextmanager
def rolled_back(using="default"):
    with transaction.atomic(using):
        yield
        transaction.set_rollback(True, using)


def states(*jobs):
    with worker_for(app) as worker:
        worker.run_until_idle()
    return [job.state for job in jobs]


def test_a_job_is_invisible_until_the_commit_and_sees_the_committed_row():
    with transaction.atomic():
        job = ship.delay(Order.objects.create().pk)
        assert job.state == "UNKNOWN"
    assert states(job) == ["SUCCEEDED"]
    assert job.get() == 1


def test_a_rollback_discards_single_jobs_and_batches():
    with rolled_back():
        jobs = [echo.delay(1), *echo.submit_many([(2,), (3,)]), echo.call(4).submit()]
    assert states(*jobs) == ["UNKNOWN"] * 4


@pytest.mark.parametrize("options", [{"unique": "one"}, {"key": "one"}])
def test_the_id_of_a_merged_call_can_be_saved_in_the_transaction(options):
    first = echo.call(1).options(**options).submit()
    with transaction.atomic():
        saved = echo.call(1).options(**options).submit().id
    assert states(first, app.result(saved)) == ["SUCCEEDED"] * 2
    assert app.result(saved).get(0) == 1


def test_a_commit_succeeds_although_an_alias_cannot_be_stored(monkeypatch, caplog):
    def refuse(changes):
        raise TransportUnavailable("the store is down")

    with isolated(app):
        first = echo.call(1).options(unique="one").submit()
        monkeypatch.setattr(app.transport, "write", refuse)
        with transaction.atomic("other"):  # not the outbox's database
            second = echo.call(1).options(unique="one").submit()
    assert second.id == first.id
    assert "will not lead to their jobs: the store is down" in caplog.text


def test_an_unknown_earlier_job_is_refused_at_the_call():
    stored = echo.delay(0)
    with transaction.atomic():
        first = echo.delay(1)
        with rolled_back():
            discarded = echo.delay(2)
        for unknown in ("nobody", discarded):
            with pytest.raises(UnknownDependency):
                echo.call(3).options(after=[unknown]).submit()
        second = echo.call(4).options(after=[stored, first]).submit()
    assert states(first, second) == ["SUCCEEDED"] * 2


def test_a_savepoint_discards_only_its_own_jobs():
    with transaction.atomic():
        before = echo.delay(1)
        with rolled_back():
            inner = echo.delay(2)
        after = echo.delay(3)
    assert states(before, inner, after) == ["SUCCEEDED", "UNKNOWN", "SUCCEEDED"]


def test_a_job_in_the_transaction_survives_a_failure_right_after_the_commit():
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        job = echo.delay(1)
    assert states(job) == ["SUCCEEDED"]


@pytest.mark.parametrize(("outer", "inner"), [("default", "other"), ("other", "default")])
def test_with_two_databases_both_must_commit(outer, inner):
    with rolled_back(outer), transaction.atomic(inner):
        first = echo.delay(1)
    with transaction.atomic(outer), rolled_back(inner):
        second = echo.delay(2)
    with transaction.atomic(outer), transaction.atomic(inner):
        third = echo.delay(3)
    assert states(first, second, third) == ["UNKNOWN", "UNKNOWN", "SUCCEEDED"]


def test_arguments_are_encoded_at_the_submit():
    items = [1]
    with transaction.atomic():
        job = echo.delay(items)
        items.append(2)
        with pytest.raises(EncodeError):
            echo.delay(object())
    states()
    assert job.get() == [1]


def test_a_repeated_key_leads_to_the_first_job():
    first = echo.submit(1, key="once")
    with transaction.atomic():
        second = echo.submit(1, key="once")
    states()
    if app.config.outbox is None:  # A relay learns of the key only after the handle is returned.
        assert (second.id, second.created) == (first.id, False)
    assert len(app.transport.find(JobFilter(key="once"))) == 1


def test_a_workflow_follows_the_transaction():
    def submit(value):
        Order.objects.create()  # SQLite now refuses other writers.
        flow = Workflow("echoes")
        flow.add(echo, flow.add(echo, value))
        return flow.submit()

    with rolled_back():
        discarded = submit(1)
    with transaction.atomic():
        kept = submit(2)
    states()
    assert (discarded.jobs(), kept.get(5)) == ([], 2)


def test_atomic_requests():
    client = Client(raise_request_exception=False)
    job = app.result(client.get("/order?key=paid").content.decode())
    assert client.get("/order?key=declined&fail").status_code == 500
    assert states(job) == ["SUCCEEDED"]
    assert app.transport.find(JobFilter(key="declined")) == []


@pytest.mark.parametrize("replaced", [eager, isolated])
def test_a_replaced_store_waits_for_the_commit_too(replaced):
    with replaced(app):
        with rolled_back():
            discarded = echo.delay(1)
        with transaction.atomic():
            kept = echo.delay(2)
            assert kept.state == "UNKNOWN"
        assert (discarded.state, kept.state == "UNKNOWN") == ("UNKNOWN", False)


@override_settings(TASKMQ={"EAGER": True})
class InTestCase(TestCase):
    def test_the_transaction_of_the_test_does_not_hold_jobs_back(self):
        assert ship.delay(Order.objects.create().pk).get() == 1

    def test_a_block_inside_the_test_runs_its_jobs_when_it_ends(self):
        with transaction.atomic():
            job = echo.delay(1)
        assert job.get() == 1


def test_a_plain_eager_app_runs_its_job_inside_the_block():
    with App(Config(eager=True)) as plain, transaction.atomic():
        assert plain.task(name="one")(lambda: 1).delay().get() == 1


async def submit_in_each_way():
    flow = Workflow()
    flow.add(echo, 1)
    return [
        await echo.adelay(1),
        await echo.asubmit(1, priority=1),
        await echo.options(priority=1).adelay(1),
        await app.call(echo.name, 1).asubmit(),
        *await echo.asubmit_many([(1,)]),
        *await app.asubmit_many([echo.call(1)]),
        await chain(echo.call(1), echo.partial()).asubmit(),
        (await flow.asubmit()).result,
    ]


@pytest.mark.parametrize("outcome", ["SUCCEEDED", "UNKNOWN"])
@pytest.mark.parametrize("server", ["wsgi", "asgi"])
def test_the_submits_of_an_async_receiver_follow_the_transaction(server, outcome):
    jobs = []

    async def saved(**_):
        jobs.extend(await submit_in_each_way())

    def view():
        with transaction.atomic():
            Order.objects.create()
            assert {job.state for job in jobs} == {"UNKNOWN"}
            transaction.set_rollback(outcome == "UNKNOWN")

    async def request():
        async with ThreadSensitiveContext():
            await sync_to_async(view)()

    post_save.connect(saved, sender=Order)
    try:
        view() if server == "wsgi" else asyncio.run(request())
    finally:
        post_save.disconnect(saved, sender=Order)
    assert states(*jobs) == [outcome] * 8


def test_a_coroutine_follows_its_own_block_and_not_that_of_another_request():
    async def other_request():
        async with ThreadSensitiveContext():
            return await app.call("unknown").options(queue="other").asubmit()

    async def request(outside):
        async with ThreadSensitiveContext():
            block = rolled_back()
            await sync_to_async(block.__enter__)()
            own = await echo.adelay(1)
            other = await outside.run(asyncio.ensure_future, other_request())
            await sync_to_async(block.__exit__)(None, None, None)
        return own, other

    if settings.DATABASES["default"]["NAME"] in settings.TASKMQ["TRANSPORT"]:
        pytest.skip("the open block may lock the store")
    assert states(*asyncio.run(request(copy_context()))) == ["UNKNOWN", "QUEUED"]


def test_a_background_task_that_outlives_its_caller_still_submits():
    async def variables():
        return copy_context()

    stale = async_to_sync(variables)()
    with rolled_back():
        job = stale.run(asyncio.run, echo.adelay(1))
    assert states(job) == ["SUCCEEDED"]


def test_a_submit_outside_the_transaction_outlasts_its_rollback():
    with rolled_back():
        with outside_transaction():
            jobs = [echo.delay(1), *async_to_sync(submit_in_each_way)()]
        jobs.append(echo.delay(2))
    assert states(*jobs) == ["SUCCEEDED"] * 9 + ["UNKNOWN"]


@pytest.mark.parametrize(("options", "state"), [({}, "UNKNOWN"), ({"atomic": False}, "QUEUED")])
def test_an_own_django_app_follows_the_transaction(options, state):  # Last: it adopts the tasks.
    own = DjangoApp(lambda: Config(transport="sqlite:///own.db"), **options)
    with rolled_back():
        job = own.call("anything").submit()
    assert job.state == state
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        left = own.call("anything").submit()
    states()
    assert (app.result(left.id).state, left.state) == ("UNKNOWN", "QUEUED")
