"""``get`` and ``aget`` wait across an outage of the store."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config
from taskmq.errors import ResultTimeout, TransportUnavailable
from taskmq.transport import Ack, Reservation

WAITS = {
    "get": lambda result, timeout: result.get(timeout),
    "aget": lambda result, timeout: asyncio.run(result.aget(timeout)),
}


@pytest.fixture(params=["redis", "redis without lua", "postgres"])
def store(request, start_service):
    """A proxy, and the URL of the store behind it."""
    kind = request.param.split()[0]
    url = request.getfixturevalue(f"{kind}_url") + ("?lua=off" if "lua" in request.param else "")
    return start_service(services.Proxy, request.getfixturevalue(f"{kind}_server")), url


@pytest.fixture
def result(store):
    proxy, url = store
    with closing(App(Config(transport=proxy.through(url)))) as app:
        yield app.task(name="seven")(lambda: 7).submit()


@pytest.mark.parametrize("wait", WAITS)
def test_a_job_that_ends_during_the_outage_is_found(store, result, wait, caplog):
    proxy, url = store
    with closing(App(Config(transport=url))) as worker, ThreadPoolExecutor(1) as threads:
        wanted = Reservation(queues={"default": 1}, worker="w", lease=60, limit=1)
        (delivery,) = worker.transport.reserve(wanted)
        call = threads.submit(WAITS[wait], result, PATIENCE)
        proxy.refuse(), proxy.reset()
        wait_for(lambda: "until the store is back" in caplog.text, "the caller retries")
        worker.transport.settle([Ack(delivery, worker.codecs.encode(7, "json"))])
        proxy.heal()
        assert call.result() == 7


@pytest.mark.parametrize("wait", WAITS)
def test_the_timeout_ends_the_wait_and_names_the_outage(store, result, wait):
    store[0].refuse(), store[0].reset()
    with pytest.raises(ResultTimeout, match="is unknown after") as caught:
        WAITS[wait](result, 0.2)
    assert isinstance(caught.value.__cause__, TransportUnavailable)
