"""One worker over several transports."""

from contextlib import closing

import pytest
from tests.waiting import PATIENCE

from taskmq.base.clock import SystemClock
from taskmq.jobs.envelope import VERSION, Envelope, seal
from taskmq.plugins import open_transport
from taskmq.records import JobFilter
from taskmq.transport import Ack, Reservation, Settled
from taskmq_celery.wire.merged import MergedTransport

ONE = Reservation(queues={"q": 1}, worker="w", lease=60, limit=1)


def add(store, ids):
    store.enqueue([seal(Envelope(v=VERSION, id=each, task="t", queue="q"), 1000) for each in ids])


@pytest.fixture
def stores():
    first, second = (open_transport("memory://", clock=SystemClock()) for _ in range(2))
    return first, second, MergedTransport(first, [second])


def test_sources_take_turns_and_get_their_own_settlements(stores):
    first, second, merged = stores
    add(first, "ab"), add(second, "xy")
    deliveries = [*merged.reserve(ONE), *merged.reserve(ONE)]
    assert merged.settle([Ack(each) for each in deliveries]) == [Settled.DONE] * 2
    assert [record.state for record in merged.get("abxy")] == ["SUCCEEDED", "QUEUED"] * 2


@pytest.mark.parametrize(("after", "page"), [(None, "ab"), ("a", "bx"), ("b", "xy"), ("x", "y")])
def test_pages_continue_across_sources(stores, after, page):
    first, second, merged = stores
    add(first, "ab"), add(second, "xy")
    assert [record.id for record in merged.find(JobFilter(after=after, limit=2))] == list(page)


def test_a_secondary_wakes_the_listener(stores):
    _, second, merged = stores
    with closing(merged.listen(["q"])) as listener:
        assert listener.wait(PATIENCE)
        listener.clear()
        assert not merged.reserve(ONE)
        add(second, "x")
        assert listener.wait(PATIENCE)
        assert [delivery.job_id for delivery in merged.reserve(ONE)] == ["x"]
