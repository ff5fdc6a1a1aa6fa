"""Concurrent submits share a request, and each keeps its own outcome."""

import asyncio
import base64
import sqlite3
from concurrent.futures import wait
from contextlib import ExitStack, closing
from functools import partial
from unittest import mock

import psycopg
import pytest
from tests import services
from tests.crowd import crowd
from tests.engine.transports.redis.redis_tools import job, wanted
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.errors import IdempotencyConflict, TransportBusy, TransportUnavailable
from taskmq.transport import Ack
from taskmq.transports.amqp import publisher

CALLERS = 20


class Site(ExitStack):
    """A task on a store whose answers can be held back."""

    def __init__(self, url, proxy=None, **config):
        super().__init__()
        self.url, self.proxy = url, proxy
        self.app = self.enter_context(
            App(Config(transport=url, publish_timeout=PATIENCE, **config))
        )
        self.task = self.app.task(name="note")(lambda number: None)
        self.task.submit(0, key="taken", queue="other")
        self.task.submit_many([(0,), (0,)], queue="other")
        self.task.submit(0, queue="other")
        self.task.delay(0).revoke()
        self.requests = 0

    def hold(self):
        if self.proxy is not None:
            self.proxy.stall(services.Way.ANSWERS)
        else:
            self.lock = self.enter_context(
                closing(sqlite3.connect(self.url.removeprefix("sqlite:///")))
            )
            self.lock.execute("BEGIN IMMEDIATE")

    def release(self, lone_calls):
        self.proxy.heal() if self.proxy else self.lock.rollback()
        wait(lone_calls, PATIENCE)
        self.before = self.count_requests()

    def count_requests(self):
        return self.proxy.round_trips if self.proxy else self.requests

    def together(self, calls):
        filler = partial(self.task.submit, 0, queue="other")
        return crowd(calls, filler, self.hold, self.release)[0]

    def queued(self):
        return sum(each.ready for each in self.app.transport.stats(["default"]))


@pytest.fixture(params=["sqlite", "redis", "redis without Lua", "postgres", "rabbitmq"])
def site(request, start_service, tmp_path, monkeypatch):
    monkeypatch.setattr(publisher, "FRESH", 10 * PATIENCE)
    kind = request.param.split()[0]
    if kind == "sqlite":
        with Site(f"sqlite:///{tmp_path}/jobs.db") as site:
            database = site.app.transport._database
            write = database._write

            def counted(*args):
                site.requests += 1
                return write(*args)

            database._write = counted
            yield site
        return
    proxy = start_service(services.Proxy, request.getfixturevalue(f"{kind}_server"))
    url = proxy.through(request.getfixturevalue(f"{kind}_url"))
    query = {"redis without Lua": "lua=off", "rabbitmq": "state=memory://"}.get(request.param)
    with Site(url + (("&" if "?" in url else "?") + query if query else ""), proxy) as site:
        yield site


def test_threads_share_a_request(site):
    jobs = site.together([partial(site.task.delay, number) for number in range(CALLERS)])
    assert site.count_requests() - site.before < CALLERS / 2
    assert all(each.created for each in jobs)
    assert len({each.id for each in jobs}) == site.queued() == CALLERS


@pytest.mark.parametrize("site", ["sqlite", "redis", "redis without Lua"], indirect=True)
def test_a_conflict_concerns_only_its_caller(site):
    submit = site.task.submit
    calls = [partial(submit, 1, key="taken"), partial(submit, 0, key="taken"), partial(submit, 2)]
    conflict, known, plain, *twins = site.together([*calls, *[partial(submit, 3, key="new")] * 2])
    assert isinstance(conflict, IdempotencyConflict)
    assert (known.created, plain.created, site.queued()) == (False, True, 2)
    assert twins[0].id == twins[1].id
    assert sorted(each.created for each in twins) == [False, True]


@pytest.mark.parametrize("site", ["postgres"], indirect=True)
def test_an_id_in_an_open_transaction_delays_only_its_caller(site, postgres_url):
    held = site.task.call(1).options(id="held")

    def other(number):
        result = site.task.delay(number)
        finished.append(number)
        if len(finished) == 3:
            connection.commit()
        return result

    finished = []
    with psycopg.connect(postgres_url) as connection:
        site.app.submit(held, connection=connection)
        again, *others = site.together([held.submit, *(partial(other, n) for n in range(3))])
    assert not isinstance(again, TransportBusy)
    assert [each.created for each in (again, *others)] == [False, True, True, True]


@pytest.mark.parametrize("store", ["sqlite", "encrypted", "rabbitmq"])
def test_coroutines_share_one_blocking_call(request, tmp_path, store):
    url, config = f"sqlite:///{tmp_path}/jobs.db", {}
    if store == "rabbitmq":
        url = f"{request.getfixturevalue('rabbitmq_url')}?state={url}"
    elif store == "encrypted":
        config["encryption_keys"] = [base64.urlsafe_b64encode(bytes(32)).decode()]

    async def submit(task):
        calls = [task.asubmit(1, key="taken"), *map(task.adelay, range(CALLERS))]
        running = list(map(asyncio.ensure_future, calls))
        await asyncio.sleep(0)
        running.pop().cancel()
        return await asyncio.gather(*running, return_exceptions=True)

    with Site(url, **config) as site:
        inner = site.app.transport if store == "sqlite" else site.app.transport.inner
        with mock.patch.object(inner, "_enqueue", wraps=inner._enqueue) as writes:
            conflict, *jobs = asyncio.run(submit(site.task))
        assert isinstance(conflict, IdempotencyConflict)
        assert all(each.created for each in jobs)
        assert max(len(call.args[0]) for call in writes.call_args_list) == site.queued() == CALLERS


@pytest.fixture(params=["on", "off"])
def stores(request, start_service, redis_server, redis_url):
    """A producer behind a proxy, and a function that runs and deletes the jobs."""

    def drain():
        deliveries = worker.reserve(wanted(100))
        worker.settle([Ack(each) for each in deliveries])
        return len(deliveries)

    proxy, query = start_service(services.Proxy, redis_server), f"?lua={request.param}"
    with (
        App(Config(transport=proxy.url + query)) as ours,
        App(Config(transport=redis_url + query)) as other,
    ):
        store, worker = ours.transport, other.transport
        store.enqueue([job(), job()])  # loads the script
        drain()
        yield proxy, store, drain


@pytest.mark.parametrize("stores", ["on"], indirect=True)
def test_jobs_of_an_unanswered_group_are_repeated_one_by_one_and_run_once(stores):
    proxy, store, drain = stores
    group = [job(result_ttl=0.0) for _ in range(3)]
    proxy.reset_after(0, services.Way.ANSWERS)
    proxy.refuse()
    with pytest.raises(TransportUnavailable):
        store.enqueue(group)
    assert drain() == 3
    proxy.heal()
    answers = [*store.enqueue(group[:1]), *store.enqueue([job(), *group[1:]])]
    assert all(each.created for each in answers)
    assert drain() == 1


def test_jobs_of_a_group_that_never_arrived_are_all_stored_by_their_repeats(stores):
    proxy, store, drain = stores
    group = [job(result_ttl=0.0) for _ in range(3)]
    proxy.refuse()
    proxy.reset()
    with pytest.raises(TransportUnavailable):
        store.enqueue(group)
    proxy.heal()
    for each in group:
        store.enqueue([each])
    assert drain() == 3
