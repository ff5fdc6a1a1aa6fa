"""``adelay`` and ``aget`` do their I/O on the caller's loop, and otherwise act as in a thread."""

import asyncio
import gc
import logging
import os
import select
import threading
import time
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from unittest import mock

import psycopg
import pytest
from tests import services
from tests.services.proxy import Way
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, Middleware, QueueConfig, Task
from taskmq.base.threads.store_threads import STORE_THREADS
from taskmq.client import loop_sessions
from taskmq.errors import (
    IdempotencyConflict,
    QueueFull,
    RemoteError,
    ResultTimeout,
    TransportBusy,
    TransportUnavailable,
    UnknownJob,
)
from taskmq.worker import Worker

only_redis = pytest.mark.parametrize("site", ["redis"], indirect=True)
only_postgres = pytest.mark.parametrize("site", ["postgres"], indirect=True)


def echo(value):
    if value == "fail":
        raise ValueError(value)
    return value


async def until(condition):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        await asyncio.sleep(0.002)


class Site(ExitStack):
    """A store, with a proxy before it for the app under test."""

    def __init__(self, url, proxy):
        super().__init__()
        self.url, self.proxy = url, proxy
        self.direct = self.enter_context(App(Config(transport=url)))
        self.direct.task(name="echo")(echo)
        self.hops = self.spy(STORE_THREADS, "submit")

    def spy(self, owner, name):
        return self.enter_context(mock.patch.object(owner, name, wraps=getattr(owner, name)))

    def task(self, query="", **config):
        url = self.proxy.through(self.url) + (query and ("&" if "?" in self.url else "?") + query)
        return self.enter_context(App(Config(transport=url, **config))).task(name="echo")(echo)

    async def warm(self, task):
        """Submit to another queue, until that needs no thread."""
        deadline = time.monotonic() + PATIENCE
        while time.monotonic() < deadline:
            self.hops.reset_mock()
            await task.asubmit(0, queue="warm")
            if not self.hops.called:
                return
        pytest.fail("every submit has used a thread")

    async def warm_waits(self, task):
        """The same for ``aget``. Returns a spy of the waits that go to a thread."""
        waits = self.spy(task.app._runtime.result_watcher, "finished")
        job = task.delay(0)
        self.callback(task.app.transport.listen(jobs=[job.id]).close)
        self.run_jobs()
        for _ in range(100):
            waits.reset_mock()
            assert await job.aget(PATIENCE) == 0
            if not waits.called:
                return waits
        pytest.fail("every wait has used the thread")

    def queued(self):
        return sum(each.ready for each in self.direct.transport.stats(["default"]))

    def run_jobs(self):
        Worker(self.direct, queues=["default"]).run_until_idle(PATIENCE)

    async def unanswered(self, submit):
        """Start a submit that is stored, and whose reply waits for ``proxy.heal()``."""
        self.proxy.stall(Way.ANSWERS)
        running = asyncio.ensure_future(submit)
        await until(self.queued)
        return running


@pytest.fixture(params=["redis", "postgres"])
def site(request, start_service):
    proxy = start_service(services.Proxy, request.getfixturevalue(f"{request.param}_server"))
    with Site(request.getfixturevalue(f"{request.param}_url"), proxy) as site:
        yield site


def on_loop(test):
    def run(site):
        asyncio.run(test(site))

    return run


@on_loop
async def test_concurrent_submits_share_a_round_trip_and_need_no_thread(site):
    task = site.task()
    await site.warm(task)
    before = site.proxy.round_trips
    jobs = await asyncio.gather(*map(task.adelay, range(20)))
    assert site.proxy.round_trips - before <= 2  # PostgreSQL prepares the statement
    assert not site.hops.called
    jobs += await asyncio.gather(*map(task.adelay, range(20, 300)))
    site.run_jobs()
    assert await asyncio.gather(*(job.aget(PATIENCE) for job in jobs)) == list(range(300))
    await until(lambda: len(asyncio.all_tasks()) == 1)


@on_loop
async def test_a_job_is_stored_with_the_same_fields_as_by_the_blocking_call(site):
    task = site.task()
    await site.warm(task)
    call = task.call('é"\\').options(priority=-3, eta=3600, expires=7200, max_deliveries=7)
    jobs = [call.submit(), await call.asubmit()]
    for job in (*jobs, *await asyncio.gather(call.asubmit(), call.asubmit())):
        record = job.record
        assert (record.task, record.priority, record.max_deliveries) == ("echo", -3, 7)
        assert record.expires_at - record.visible_at == pytest.approx(3600)
    assert not site.hops.called


@on_loop
async def test_a_refused_job_does_not_affect_the_others(site):
    task = site.task(queues={"small": QueueConfig(capacity=1)})
    first = task.submit(1, key="k", queue="small")
    await site.warm(task)
    conflict, full, same, plain = await asyncio.gather(
        task.asubmit(2, key="k"),
        task.asubmit(3, queue="small"),
        task.asubmit(1, key="k", queue="small"),
        task.adelay(4),
        return_exceptions=True,
    )
    assert (type(conflict), type(full)) == (IdempotencyConflict, QueueFull)
    assert (same.id, same.created, plain.created, site.queued()) == (first.id, False, True, 1)


@on_loop
async def test_plain_jobs_join_a_queue_with_fair_turns(site):
    task = site.task()
    await site.warm(task)
    await task.call(0).options(fair_key="tenant").asubmit()
    await task.adelay(1)
    await asyncio.gather(task.adelay(2), task.adelay(3))
    assert site.queued() == 4


@on_loop
async def test_cancelled_callers_disturb_neither_the_others_nor_the_connection(site):
    task = site.task("timeout=60", publish_timeout=60)
    await site.warm(task)
    accepted, sent = site.proxy.accepted, await site.unanswered(task.adelay(1))
    unsent, other = map(asyncio.ensure_future, (task.adelay(2), task.adelay(3)))
    await asyncio.sleep(0)
    sent.cancel(), unsent.cancel()
    site.proxy.heal()
    job = await other
    assert (site.queued(), site.proxy.accepted) == (3, accepted)
    site.run_jobs()
    assert job.get(0) == 3


@on_loop
async def test_a_submit_in_a_cleanup_is_stored_after_all_tasks_were_cancelled(site):
    task = site.task()
    await site.warm(task)

    async def request():
        try:
            await task.adelay(1)
        except asyncio.CancelledError:
            return await task.adelay(2)

    running = await site.unanswered(request())
    for each in asyncio.all_tasks() - {asyncio.current_task()}:
        each.cancel()
    site.proxy.heal()
    assert (await running).created
    assert site.queued() == 2


@on_loop
async def test_a_submit_succeeds_if_only_the_other_tasks_are_cancelled(site):
    task = site.task()
    await site.warm(task)
    spared = await site.unanswered(task.adelay(1))
    site.run_jobs()
    warning = site.spy(logging.getLogger("taskmq.app"), "warning")
    for each in asyncio.all_tasks() - {asyncio.current_task(), spared}:
        each.cancel()
    site.proxy.heal()
    assert ((await spared).created, site.queued(), warning.called) == (True, 0, False)


@on_loop
async def test_a_submit_that_is_cancelled_behind_a_stalled_one_is_stored(site):
    task = site.task()
    await site.warm(task)
    first = await site.unanswered(task.adelay(1))
    second = asyncio.ensure_future(task.adelay(2))
    await asyncio.sleep(0)
    second.cancel()
    await until(lambda: site.hops.called)
    site.proxy.heal()
    await first
    await until(lambda: site.queued() == 2)


@only_postgres
@on_loop
async def test_a_broken_socket_that_a_forked_child_shares_leaves_the_selector(site):
    task = site.task()
    await site.warm(task)
    (connection,) = task.app.transport.database.pool.pids.values()
    site.callback(os.close, os.dup(connection.fileno()))
    running = await site.unanswered(task.adelay(1))
    site.proxy.reset()
    with pytest.raises(TransportUnavailable):
        await running
    selector = asyncio.get_running_loop()._selector
    await until(lambda: not select.select([selector], [], [], 0)[0])  # or the loop would spin


@on_loop
async def test_a_blocked_loop_is_not_taken_for_a_silent_server(site):
    task = site.task(publish_timeout=1)
    await site.warm(task)
    running = await site.unanswered(task.adelay(1))
    site.proxy.heal()
    task.delay(2)  # it needs another connection
    threading.Event().wait(1.1)
    assert (await running).created


@on_loop
async def test_a_silent_connection_fails_one_submit_and_is_replaced(site):
    task = site.task(publish_timeout=1)
    await site.warm(task)
    site.proxy.strand()
    with pytest.raises(TransportUnavailable, match=r"did not answer in time|no answer within"):
        await task.adelay(1)
    await task.adelay(2)
    assert site.queued() == 1
    await site.warm(task)


@on_loop
async def test_submits_do_not_wait_behind_a_stalled_round_trip(site):
    task = site.task()
    await site.warm(task)
    first = await site.unanswered(task.adelay(1))
    second = asyncio.ensure_future(task.adelay(2))
    await until(lambda: site.hops.called)
    site.proxy.heal()
    await asyncio.gather(first, second)
    assert site.queued() == 2


@on_loop
async def test_a_connection_that_was_cut_while_idle_costs_no_submit(site):
    task = site.task()
    await site.warm(task)
    site.proxy.reset()
    await asyncio.gather(task.adelay(1), task.adelay(2))
    assert site.queued() == 2


def test_jobs_are_spooled_in_an_outage(site, tmp_path):
    task = site.task(spool=str(tmp_path / "spool.db"))

    async def main():
        await site.warm(task)
        first = await site.unanswered(task.adelay(1))
        site.proxy.refuse(), site.proxy.reset()
        await first
        await task.adelay(2)

    asyncio.run(main())
    assert task.app.spool.file.waiting() == 2
    site.proxy.heal()
    wait_for(lambda: task.app.spool.is_idle)
    assert site.queued() == 2


@only_redis
@on_loop
async def test_a_lost_reply_does_not_repeat_a_job_that_has_run_and_is_gone(site):
    task = site.task("timeout=60", publish_timeout=60, result_ttl=0)
    await site.warm(task)
    running = await site.unanswered(task.adelay(1))
    site.run_jobs()
    site.direct.transport.maintain()
    site.proxy.reset(), site.proxy.heal()
    assert (await running).record is None


@only_redis
@on_loop
async def test_threads_take_over_if_the_loop_cannot_connect(site):
    task = site.task()
    task.delay(0)
    site.proxy.refuse()
    for number in range(20):
        await task.adelay(number)
    assert (site.queued(), site.hops.call_count) == (21, 20)


@only_postgres
@on_loop
async def test_the_only_connection_is_never_lent_to_a_loop(site):
    task = site.task("connections=1")
    task.delay(0)
    await asyncio.gather(*map(task.adelay, range(20)))
    assert (site.queued(), site.hops.call_count, site.proxy.accepted) == (21, 1, 1)


@only_postgres
@on_loop
async def test_a_loop_that_cannot_watch_sockets_uses_a_thread(site):
    task = site.task()
    task.delay(0)
    loop = asyncio.get_running_loop()
    with mock.patch.object(loop, "add_reader", side_effect=NotImplementedError):
        await task.adelay(1)
    assert site.queued() == 2


@only_postgres
@on_loop
async def test_a_deallocated_statement_is_prepared_again(site):
    task = site.task()
    await site.warm(task)
    task.app.transport.database.call("DEALLOCATE ALL")
    await task.adelay(1)
    assert site.queued() == 1
    await site.warm(task)


@only_postgres
@on_loop
async def test_a_lock_timeout_names_the_holder(site):
    task = site.task()
    await site.warm(task)
    database = task.app.transport.database
    database.call("SET lock_timeout = 10")
    with psycopg.connect(database.options.conninfo) as other:
        other.execute(database.named("LOCK taskmq.jobs"))
        with pytest.raises(TransportBusy, match=f"process {other.info.backend_pid}"):
            await task.adelay(1)


def test_loops_in_several_threads_get_their_own_answers(site):
    task = site.task()

    async def submit(first):
        return [await task.adelay(first + number) for number in range(30)]

    with ThreadPoolExecutor(3) as threads:
        parts = list(threads.map(asyncio.run, map(submit, (0, 30, 60))))
    site.run_jobs()
    assert [job.get(0) for part in parts for job in part] == list(range(90))


def test_short_lived_loops_open_no_connection_and_others_leave_none(site):
    task = site.task()
    for number in range(20):
        asyncio.run(task.adelay(number))
    assert site.proxy.accepted == 1
    for _ in range(3):
        asyncio.run(site.warm(task))
    gc.collect()  # an unclosed socket would warn
    wait_for(lambda: site.proxy.connections == 1)


def test_a_loop_that_is_closed_without_a_shutdown_is_freed(site, caplog):
    task, loop = site.task(), asyncio.new_event_loop()
    loop.run_until_complete(site.warm(task))
    assert not asyncio.all_tasks(loop)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        loop.close()
        loop = weakref.ref(loop)

        def is_freed():  # a store thread holds the loop until its call to wake it has returned
            gc.collect()
            return loop() is None

        wait_for(is_freed, "the end of the loop")
    wait_for(lambda: site.proxy.connections == 1)
    assert not caplog.text


@on_loop
async def test_closing_the_app_closes_the_connections_of_a_running_loop(site):
    task = site.task()
    await site.warm(task)
    await asyncio.to_thread(task.app.close)
    await until(lambda: site.proxy.connections == 0)
    await site.warm(task)


@only_redis
@on_loop
async def test_an_idle_loop_closes_its_connection(site):
    with mock.patch.object(loop_sessions, "IDLE_TIMEOUT", 0.2):
        await site.warm(site.task())
        await until(lambda: site.proxy.connections == 1)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@on_loop
async def test_a_forked_child_leaves_the_parents_connection_alone(site):
    task = site.task()
    await site.warm(task)
    if (pid := os.fork()) == 0:
        try:
            asyncio.run(site.warm(task))
            task.app.close()
            gc.collect()
            os._exit(0)
        finally:
            os._exit(1)
    assert (await asyncio.to_thread(os.waitpid, pid, 0))[1] == 0
    await task.adelay(1)
    assert (site.queued(), site.hops.called) == (1, False)


class Money:
    pass


def with_middleware(task, note):
    task.app.add_middleware(type("Own", (Middleware,), {"after_submit": note})())


def with_replaced(owner, name, note):
    original = getattr(owner, name)
    setattr(owner, name, lambda *args, **kwargs: note() or original(*args, **kwargs))


USER_CODE = {
    "middleware": with_middleware,
    "router": lambda task, note: task.app.routing.add(note),
    "sink": lambda task, note: task.app.add_sink(type("Own", (), {"handle": note})()),
    "type": lambda task, note: task.app.register_codec(Money, encode=note, decode=note),
    "App.submit": lambda task, note: with_replaced(task.app, "submit", note),
    "submit_call": lambda task, note: with_replaced(task, "submit_call", note),
    "enqueue": lambda task, note: with_replaced(task.app.transport, "enqueue", note),
}


@only_redis
@pytest.mark.parametrize("kind", USER_CODE)
def test_code_of_the_program_is_called_and_never_on_the_loop(site, kind):
    task, threads, value = site.task(), [], [Money()] if kind == "type" else 1

    async def main():
        await site.warm(task)
        USER_CODE[kind](task, lambda *args: threads.append(threading.current_thread()))
        await task.adelay(value)
        await task.asubmit(value)
        await task.call(value).asubmit()

    asyncio.run(main())
    assert len(threads) == site.queued() == 3
    assert threading.current_thread() not in threads


@only_redis
@on_loop
async def test_a_mock_on_the_class_replaces_the_submit(site):
    task = site.task()
    await site.warm(task)
    for owner, name in (App, "submit"), (Task, "submit"), (Task, "submit_call"):
        with mock.patch.object(owner, name, autospec=True, return_value="mocked"):
            assert await task.asubmit(1) == "mocked"
    assert site.queued() == 0


@only_redis
@on_loop
async def test_middleware_that_does_not_block_sees_each_outcome_without_a_thread(site):
    task, outcomes = site.task(), []

    class Recorder(Middleware):
        submits_without_blocking = True

        def after_submit(self, call, job_id):
            outcomes.append(job_id)

        def on_submit_error(self, call, error):
            outcomes.append(type(error))

    await site.warm(task)
    task.app.add_middleware(Recorder())
    (await site.unanswered(task.adelay(1))).cancel()
    site.proxy.heal()
    job = await task.adelay(2)
    assert (outcomes, site.hops.called) == ([asyncio.CancelledError, job.id], False)


@on_loop
async def test_results_arrive_without_the_watchers_thread(site):
    task = site.task()
    waits = await site.warm_waits(task)
    site.enter_context(mock.patch.object(loop_sessions, "LONGEST_WAIT", 10 * PATIENCE))
    good, bad = task.delay(7), task.delay("fail")
    with pytest.raises(asyncio.TimeoutError):  # it cancels the only waiter
        await asyncio.wait_for(good.aget(), 0.02)
    answers = asyncio.gather(good.aget(), good.aget(), bad.aget(), return_exceptions=True)
    await asyncio.to_thread(site.run_jobs)
    first, second, failure = await asyncio.wait_for(answers, PATIENCE)
    assert (first, second, type(failure), waits.called) == (7, 7, RemoteError, False)


@on_loop
async def test_timeouts_and_unknown_jobs_are_reported_as_by_the_thread(site):
    task = site.task()
    await site.warm_waits(task)
    with pytest.raises(ResultTimeout, match=r"is QUEUED after 0\.05 s"):
        await task.delay(1).aget(0.05)
    with pytest.raises(UnknownJob):
        await task.app.result("nobody").aget()


@on_loop
async def test_a_wait_goes_on_across_an_outage(site):
    task = site.task()
    waits = await site.warm_waits(task)
    job, before = task.delay(7), site.proxy.round_trips
    waiting = asyncio.ensure_future(job.aget(PATIENCE))
    await until(lambda: site.proxy.round_trips > before)
    site.proxy.refuse(), site.proxy.reset()
    await until(lambda: waits.called)
    site.run_jobs()
    site.proxy.heal()
    assert await waiting == 7


@only_redis
@on_loop
async def test_an_unread_notification_is_not_taken_for_a_later_job_with_the_same_id(site):
    task = site.task()
    await site.warm_waits(task)
    job = task.call("old").options(id="same").submit()
    with pytest.raises(ResultTimeout):
        await job.aget(0.05)
    site.run_jobs()
    job.forget()
    with pytest.raises(ResultTimeout, match="is QUEUED"):
        await task.call("new").options(id="same").submit().aget(0.05)
