"""An event loop's connections lead to the same server as the blocking ones."""

import asyncio
import gc
import time
from contextlib import suppress
from unittest import mock

import pytest
from tests import services
from tests.hosted_redis import HostedRedis
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.base.threads.store_threads import STORE_THREADS
from taskmq.errors import TransportUnavailable
from taskmq.transports.redis import loop_connection

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
def _reconnects_at_once(monkeypatch):
    monkeypatch.setattr(loop_connection, "FIRST_PAUSE", 0)


async def submit_until_on_loop(app):
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        spy = mock.patch.object(STORE_THREADS, "submit", wraps=STORE_THREADS.submit)
        with spy as hops, suppress(TransportUnavailable):
            job = await app.call("job").asubmit()
            if not hops.called:
                return job
    pytest.fail("every submit has used a thread")


def tls(start):
    server = start(services.Redis, tls=True)
    return f"{server.url}?ssl_ca_certs={server.certificate}", lambda: None


def unix_socket(start):
    server = start(services.Redis, unix_socket=True, password="p@ss")  # noqa: S106  # a test server
    return f"{server.unix_url}?db=3", lambda: server.cli("SCRIPT", "FLUSH")


def demotion(start):
    hosted = HostedRedis(start)
    return hosted.url, hosted.fail_over


def slot_move(start):
    cluster = start(services.RedisCluster)

    def move():
        slot = cluster.slot("{taskmq}:jobs")
        target = next(each for each in cluster.masters if each is not cluster.owner_of_slot(slot))
        cluster.begin_move(slot, target)
        cluster.move_keys(slot, target)
        cluster.end_move(slot, target)

    return cluster.url, move


@pytest.mark.parametrize("setup", [tls, unix_socket, demotion, slot_move])
def test_the_loop_reaches_the_current_server(setup, start_service):
    url, disturb = setup(start_service)

    async def main(app):
        await submit_until_on_loop(app)
        disturb()
        return await submit_until_on_loop(app)

    with App(Config(transport=url)) as app, App(Config(transport=url)) as other:
        assert other.result(asyncio.run(main(app)).id).state == "QUEUED"
    gc.collect()  # an unclosed socket would warn


def test_behind_sentinels_only_the_pool_that_asks_them_writes(start_service):
    async def main(app):
        for _ in range(20):
            await app.call("job").asubmit()

    spy = mock.patch.object(STORE_THREADS, "submit", wraps=STORE_THREADS.submit)
    with App(Config(transport=start_service(services.SentinelSet).url)) as app, spy as hops:
        asyncio.run(main(app))
    assert hops.call_count == 20


def test_a_store_without_lua_gets_no_script(start_service):
    server = start_service(services.Redis)

    async def main(app):
        return [await app.call("job").asubmit() for _ in range(20)]

    with App(Config(transport=f"{server.url}?lua=off")) as app:
        assert {job.state for job in asyncio.run(main(app))} == {"QUEUED"}
    assert "cmdstat_eval" not in server.cli("INFO", "commandstats")
