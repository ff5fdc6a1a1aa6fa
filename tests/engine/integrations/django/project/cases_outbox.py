"""The outbox table, for a store outside Django's database."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest
from cryptography.fernet import Fernet
from django.conf import settings
from django.db import connection, connections, transaction
from django.test import TestCase, override_settings
from shop.models import Order
from shop.tasks import echo

import taskmq
from taskmq.errors import TransportUnavailable
from taskmq.integrations.django import app
from taskmq.integrations.django.models import OutboxJob
from taskmq.testing import worker_for
from taskmq.worker import Worker
from taskmq.workflow import chain

PATIENCE = 60
runs, has_run = [], threading.Event()


@taskmq.task
def note(value):
    runs.append(value)
    has_run.set()


@taskmq.task(concurrency_key="account", ordered=True)
def book(value):
    runs.append(value)


@taskmq.task(unique="{{all}}", debounce=3600)
def refresh(value):
    runs.append(value)


@pytest.fixture(autouse=True)
def empty():
    runs.clear()
    has_run.clear()
    yield
    work()
    assert not OutboxJob.objects.exists()


def work():
    with worker_for(app) as worker:
        worker.run_until_idle()


@contextmanager
def left_behind():
    """A transaction whose submitter does not get to relay it."""
    with suppress(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        yield


@contextmanager
def in_other_thread():
    with ThreadPoolExecutor(1) as thread:
        yield lambda function: thread.submit(function).result(PATIENCE)
        thread.submit(connections.close_all)


def test_the_submitter_relays_its_jobs_in_one_call_at_the_commit(monkeypatch):
    sizes, enqueue = [], app.transport.enqueue
    monkeypatch.setattr(app.transport, "enqueue", lambda x: sizes.append(len(x)) or enqueue(x))
    with transaction.atomic():
        jobs = [
            note.delay(0),
            *note.submit_many([(1,), (2,)]),
            note.submit(3, connection=connection),
        ]
        assert OutboxJob.objects.count() == 4
    assert sizes == [4]
    assert all(app.transport.get([job.id for job in jobs]))
    assert not OutboxJob.objects.exists()


def test_an_outage_at_the_commit_is_tried_once_and_fails_nothing(monkeypatch):
    def refuse(jobs):
        calls.append("store")
        raise TransportUnavailable("the store is down")

    calls = []
    with monkeypatch.context() as patch, transaction.atomic():
        patch.setattr(app.transport, "enqueue", refuse)
        job = note.delay(1)
        flow = chain(echo.call(2), echo.partial()).submit()
        transaction.on_commit(lambda: calls.append("callback"))
    assert (calls, job.state) == (["store", "callback"], "QUEUED")
    work()
    assert (runs, flow.get(0)) == ([1], 2)


def test_a_manual_savepoint_discards_its_jobs():
    with transaction.atomic():
        savepoint = transaction.savepoint()
        note.delay("discarded")
        transaction.savepoint_rollback(savepoint)
        note.delay("kept")
    work()
    assert runs == ["kept"]


def test_an_ordered_job_does_not_overtake_one_that_was_left_behind():
    with left_behind():
        book.delay(1)
    with transaction.atomic():
        book.delay(2)
    work()
    assert runs == [1, 2]


def test_a_job_can_wait_for_one_that_was_left_behind():
    with left_behind():
        first = note.delay(1)
    with transaction.atomic():
        note.call(2).options(after=[first]).submit()
    assert not OutboxJob.objects.exists()
    work()
    assert runs == [1, 2]


def test_uncommitted_rows_are_not_relayed_by_their_own_thread():
    with left_behind():
        left = note.delay("revoked")
    with transaction.atomic():
        own = note.delay("discarded")
        assert (left.revoke(), own.revoke()) == (True, False)
        app._runtime.outboxes[0].flush()
        transaction.set_rollback(True)
    work()
    assert (runs, left.state) == ([], "REVOKED")


@pytest.mark.parametrize("options", [{}, {"result_ttl": 0}, {"unique": "same"}])
def test_a_job_that_two_relays_send_runs_once(options):
    if "unique" in options:
        note.call(1).options(**options).submit()
    with left_behind():
        note.call(1).options(**options).submit()
    outbox = app._runtime.outboxes[0]
    read_by_slow_relay = outbox.backlog.batches(0, 10)
    work()
    outbox._send(read_by_slow_relay)
    work()
    assert runs == [1]


def test_debounced_calls_run_once_with_the_last_arguments():
    for value in (1, 2):
        with transaction.atomic():
            job = refresh.delay(value)
    assert job.reschedule(0)
    work()
    assert runs == [2]


def test_an_open_transaction_does_not_delay_the_relay_of_another():
    if connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")

    def commit():
        with transaction.atomic():
            note.submit_many([(n,) for n in range(3)])
            note.delay(3)
        return OutboxJob.objects.count()

    with in_other_thread() as run, transaction.atomic():
        note.delay("open")
        assert run(commit) == 0


def test_a_running_worker_relays_what_is_left(monkeypatch):
    monkeypatch.setattr(app._runtime.outboxes[0].table, "_sweep_interval", 0.05)
    worker = Worker(app)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        with left_behind():
            note.delay(1)
        assert has_run.wait(PATIENCE)
    finally:
        worker.stop()
        thread.join(PATIENCE)
    assert runs == [1]


def test_a_look_into_the_outbox_leaves_no_connection_open():
    with in_other_thread() as run:
        assert run(app._runtime.outboxes[0].table.has_waiting) is False
        assert run(lambda: connection.connection) is None


def test_a_coroutine_reads_a_job_in_the_outbox():
    async def states():
        return job.state, app.result("nobody").state

    with left_behind():
        job = note.delay(1)
    assert asyncio.run(states()) == ("QUEUED", "UNKNOWN")


def test_an_unreachable_database_does_not_stop_a_worker(monkeypatch, caplog):
    connections["other"].close()
    monkeypatch.setitem(connections["other"].settings_dict, "NAME", "missing/other.db")
    with left_behind():
        note.delay(1)
    work()
    assert runs == [1]
    assert "cannot use the outbox in the database 'other'" in caplog.text


def test_the_table_holds_no_plain_arguments_with_encryption():
    keys = {"ENCRYPTION_KEYS": [Fernet.generate_key()]}
    with override_settings(TASKMQ=settings.TASKMQ | keys):
        with left_behind():
            note.delay("confidential")
        assert b"confidential" not in bytes(OutboxJob.objects.get().envelope)
        work()
    assert runs == ["confidential"]


class InTestCase(TestCase):
    databases = "__all__"

    def test_an_inner_block_stores_its_jobs_when_it_ends(self):
        with transaction.atomic():
            job = note.delay(Order.objects.create().pk)
        assert app.transport.get([job.id]) != [None]


def test_the_table_tells_the_databases_time():
    (outbox, *_) = app._runtime.outboxes
    before = time.time()
    assert before - 0.01 <= outbox.table.server_time(None) <= time.time() + 0.01
