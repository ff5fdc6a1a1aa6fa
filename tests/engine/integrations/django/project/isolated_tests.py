"""Run by ``manage.py test``. Their jobs must not reach the project's store."""

import asyncio
import tempfile
from contextlib import suppress
from unittest import mock

from django.conf import settings
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from shop.models import Order

import taskmq
from taskmq.base.clock import SystemClock
from taskmq.integrations.django import app
from taskmq.testing import isolated, worker_for


@taskmq.task(name="erase")
def erase(pk):
    return pk


plain = taskmq.App(taskmq.Config(transport="sqlite:///plain.db"))
note = plain.task(name="note")(lambda value: value)


@taskmq.task(retry=taskmq.Retry(max_attempts=3, base=60, jitter=False))
def hopeless():
    raise OSError


def stored():
    return len(list(app.jobs(task=erase)))


class Blocks(TestCase):
    databases = "__all__"
    app, task = app, erase

    @classmethod
    def setUpTestData(cls):
        with transaction.atomic():
            assert cls.task.delay(0).state == "UNKNOWN"

    def values(self):
        with worker_for(self.app) as worker:
            worker.run_until_idle()
        return sorted(job.get() for job in self.app.jobs())

    def test_the_outermost_block_submits(self):
        with transaction.atomic():
            with transaction.atomic():
                self.task.delay(1)
            with suppress(OSError), transaction.atomic():
                self.task.delay(2)
                raise OSError
            assert self.values() == []
        assert self.values() == [1]

    def test_a_rollback_discards(self):
        with transaction.atomic():
            self.task.delay(1)
            transaction.set_rollback(True)
        assert self.values() == []

    def test_a_block_without_a_savepoint(self):
        with self.assertNumQueries(0), transaction.atomic(savepoint=False):
            self.task.delay(1)
        with suppress(OSError), transaction.atomic(savepoint=False):
            self.task.delay(2)
            raise OSError
        assert connection.needs_rollback
        assert self.values() == [1]

    def test_two_databases(self):
        with transaction.atomic("other"):
            with transaction.atomic():
                self.task.delay(1)
            assert self.values() == []
        assert self.values() == [1]

    def test_captured_callbacks_submit_once_and_others_still_wait(self):
        calls = []
        with self.captureOnCommitCallbacks(execute=True) as callbacks:
            with transaction.atomic():
                self.task.delay(1)
                transaction.on_commit(lambda: calls.append("own"))
            assert calls == []
        assert (self.values(), calls, len(callbacks)) == ([1], ["own"], 2)

    def test_a_given_connection(self):
        self.task.submit(1, connection=connection)
        with transaction.atomic():
            self.task.submit(2, connection=connection)
        assert self.values() == [1, 2]

    def test_advance_needs_no_other_clock(self):
        job = self.task.options(eta="1h").delay(1)
        with worker_for(self.app) as worker:
            worker.advance("59m")
            assert job.state == "QUEUED"
            worker.advance("1m")
        assert job.get() == 1

    def test_the_clock_runs_until_it_is_advanced(self):
        job = self.task.options(eta=0.05).delay(1)
        with worker_for(self.app) as worker:
            worker.run_until_idle(60)
        assert job.get() == 1


class BlocksOfAPlainApp(Blocks):
    app, task = plain, note

    def test_apps_with_one_url_share_the_tests_store(self):
        with tempfile.TemporaryDirectory() as folder:
            config = taskmq.Config(transport=f"sqlite:///{folder}/jobs.db")
            with taskmq.App(config) as producer, taskmq.App(config) as reader:
                assert reader.result(producer.call("any").submit().id).state == "QUEUED"

    def test_an_open_store_is_replaced_too(self):
        store = self.app.plugins.open_transport("sqlite:///plain.db", clock=SystemClock())
        self.addCleanup(store.close)
        assert taskmq.App(transport=store).call("any").submit().state == "QUEUED"

    def test_a_store_that_the_settings_name_for_tests_is_used(self):
        url = "sqlite:///named.db"
        with override_settings(TASKMQ={**settings.TASKMQ, "TEST": {"TRANSPORT": url}}):
            taskmq.App(taskmq.Config(transport=url)).call("any").submit()


class Views(TestCase):
    def ship(self):
        with worker_for(app) as worker:
            return worker.run_until_idle().processed

    def test_the_job_of_a_view_runs_unless_the_view_fails(self):
        self.client.raise_request_exception = False
        self.client.get("/order?key=paid")
        with self.assertLogs("django.request"):
            self.client.get("/order?key=declined&fail")
        assert (self.ship(), Order.objects.get().status) == (1, "shipped")

    async def test_the_async_client(self):
        await self.async_client.get("/order?key=paid")
        with worker_for(app) as worker:
            await worker.arun_until_idle()
        assert (await Order.objects.aget()).status == "shipped"

    def test_advance_reaches_each_retry_exactly(self):
        job = hopeless.delay()
        with worker_for(app) as worker:
            worker.advance(60 + 120)
        assert job.state == "FAILED"


class FirstUseIsInsideIsolated(TestCase):
    def test_the_fake_clock_stays(self):
        with isolated(app), worker_for(app) as worker:
            job = erase.options(eta="1h").delay(1)
            worker.advance("1h")
            assert job.get() == 1


class EachTestStartsEmpty(TestCase):
    def test_one(self):
        erase.delay(1)
        assert stored() == 1

    def test_two(self):
        job = asyncio.run(erase.adelay(2))
        with override_settings(TIME_ZONE="Asia/Tokyo"), worker_for(app) as worker:
            assert worker.run_until_idle().processed == 1
        assert job.get() == 2


class Commits(TransactionTestCase):
    def test_a_commit_reaches_the_tests_store(self):
        with transaction.atomic():
            erase.delay(3)
        assert stored() == 1

    def test_a_job_runs_while_the_database_is_blocked_as_by_pytest_django(self):
        job = erase.delay(3)
        blocked = mock.patch.object(connection, "ensure_connection", side_effect=RuntimeError)
        with blocked, worker_for(app, pool="solo") as worker:
            worker.run_until_idle()
        assert job.get() == 3


@override_settings(TASKMQ={**settings.TASKMQ, "CONCURRENCY": 1})
class Overrides(SimpleTestCase):
    def test_a_copy_of_the_real_url_is_not_used(self):
        erase.delay(4)
        assert (app.config.concurrency, app.config.transport) == (1, "memory://")

    def test_another_store_is_used(self):
        with override_settings(TASKMQ={"TRANSPORT": "sqlite:///named.db"}):
            erase.delay(5)
        assert stored() == 0
