"""The fast path for messages replies, stores and publishes what the general path does."""

from __future__ import annotations

import json
import random
import re
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace
from redis import Redis
from tests import services
from tests.waiting import PATIENCE

from taskmq.codec import Payload
from taskmq.errors import TransportUnavailable
from taskmq.testing.clock import FakeClock
from taskmq.transport import Ack, Defer, Delivery, Exchange, Nack, Release, Settled
from taskmq.transports.redis import exchange
from taskmq.transports.redis.lists import inbound
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.lists.keys import Lists
from taskmq.transports.redis.options import parse

from .redis_tools import job, wanted

LISTS = Lists(
    prefix="",
    steps=[0, 3, 6],
    suffixes=["", ":3", ":6"],
    keys={"other": "renamed"},
    in_order=False,
    counts_steps=True,
    placeholder='{"tag": "placeholder"}',
    job_placeholder=['{"step":true,"headers":{"task":', ',"id":', '},"routing_key":', "}"],
    placeholder_tag='"placeholder"',
    unacked="unacked",
    result_ttl=60,
)
KEYS = [key for queue in ("q", "other") for key in LISTS.of(queue).values()]
TWO = {"queues": {"q": 1, "other": 1}}
MARKER = re.compile(rb"\0marker:\w+")
MOST_COMMANDS = 30
"""Of both exchanges of a lone message together, within their scripts."""


def message(job_id: str, size: int = 10) -> str:
    return json.dumps({"body": "x" * size, "headers": {"lang": "py", "task": "t", "id": job_id}})


class Side:
    """A worker on an empty server, and a log of all that it sees and leaves."""

    def __init__(self, url: str, lists: Lists = LISTS) -> None:
        self.clock, self.redis = FakeClock(), Redis.from_url(url)
        self.redis.flushall()
        self.store = InboundStore(parse(url), self.clock, lists)
        self.held: list[Delivery] = []
        self.log: list[Any] = []
        self._pubsub = self.redis.pubsub()
        self._pubsub.psubscribe("*")
        assert self._pubsub.get_message(timeout=PATIENCE)
        self.ack(self.lease("first"))  # a worker's first delivery never takes the fast path

    def close(self) -> None:
        self._pubsub.close()
        self.store.close()
        self.redis.close()

    def push(self, job_id: str, key: str = "q", size: int = 10) -> None:
        self.redis.lpush(key, message(job_id, size))

    def lease(self, job_id: str) -> Delivery:
        self.push(job_id)
        (delivery,) = self.exchange().deliveries
        return delivery

    def ack(self, delivery: Delivery, **fields: Any) -> Exchange:
        return self.exchange([Ack(delivery)], [(delivery, True)], **fields)

    def exchange(self, settlements: Any = (), unrecorded: Any = (), **fields: Any) -> Exchange:
        answer = self.store.exchange(settlements, wanted(**fields), unrecorded)
        self.held += answer.deliveries
        self.log.append((answer, self._content(), self._published()))
        return answer

    def _content(self) -> dict[bytes, Any]:
        readers: dict[bytes, Callable[[bytes], Any]] = {
            b"hash": self.redis.hgetall,
            b"zset": lambda key: dict(self.redis.zrange(key, 0, -1, withscores=True)),
            b"set": lambda key: dict.fromkeys(self.redis.smembers(key)),
            b"list": lambda key: {b"items": self.redis.lrange(key, 0, -1)},
            b"string": lambda key: {b"value": self.redis.get(key)},
        }
        keys = [key for key in self.redis.scan_iter(count=1000) if b":receipt:" not in key]
        content = {key: readers[self.redis.type(key)](key) for key in keys}
        jobs = content.get(b"{taskmq}:jobs", {})
        for name in (name for name in jobs if not MARKER.match(name)):
            jobs[name] = msgspec.msgpack.decode(jobs[name])  # its fields have no fixed order
        if b"{taskmq}:marker_ends" in content:  # only the general path moves them
            content[b"{taskmq}:marker_ends"] = dict.fromkeys(content[b"{taskmq}:marker_ends"])
        return {
            key: {MARKER.sub(b"marker", name): value for name, value in fields.items()}
            for key, fields in content.items()
        }

    def _published(self) -> list[bytes]:
        self.redis.publish("end", "")
        channels = iter(lambda: self._pubsub.get_message(timeout=PATIENCE)["channel"], b"end")
        return sorted(channels)


def a_message_is_done_twice(side: Side) -> None:
    side.exchange()
    delivery = side.lease("a")
    side.ack(delivery)
    side.ack(delivery)


def the_next_message_has_the_same_id(side: Side) -> None:
    first = side.lease("a")
    side.push("a")
    side.ack(first)
    side.ack(first)


def a_lease_has_ended(side: Side) -> None:
    first, second = side.lease("a"), side.lease("b")
    side.clock.advance(61)
    side.ack(first)
    side.ack(second)


def a_running_job_is_revoked(side: Side) -> None:
    delivery = side.lease("a")
    side.store.revoke(["a"])
    side.ack(delivery)


def a_running_job_gets_steps(side: Side) -> None:
    delivery = side.lease("a")
    side.store.checkpoint(delivery, {"step": b"1"})
    side.ack(delivery)


def a_job_has_a_later_delivery(side: Side) -> None:
    first = side.lease("a")
    side.ack(first)
    side.lease("a")
    assert list(side.ack(first).settled) == [Settled.LEASE_LOST]


def another_consumer_has_taken_a_placeholder(side: Side) -> None:
    side.redis.hset("{taskmq}:placeholders", "q", "1")
    side.lease("a")


def a_placeholder_names_a_missing_job(side: Side) -> None:
    side.redis.lpush("q", '{"step":true,"headers":{"task":"t","id":"a"},"routing_key":"q"}')
    assert not side.exchange().deliveries


def a_delayed_job_expires(side: Side) -> None:
    side.store.enqueue([job(id="a", expires_at=side.clock.now() + 2, eta=4e9)])
    side.clock.advance(3)
    assert side.exchange().dropped


def a_stopped_worker_has_left_a_job(side: Side) -> None:
    side.store.enqueue([job(id="a", eta=4e9)])
    side.redis.sadd("{taskmq}:uncopied:q", "a")
    side.exchange()
    assert not side.redis.exists("{taskmq}:uncopied:q")


def the_worker_holds_the_watch_lock(side: Side) -> None:
    watched = side.store._watchers.begin(None)
    watched.lock = "lock", "tokens", "me", 60, 2
    side.redis.set("lock", "me")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(side.store._watchers, "begin", lambda _: watched)
        side.exchange()
        side.lease("a")
        assert side.redis.exists("lock")
        side.push("b")
        side.push("c")
        side.exchange(limit=4)
    assert (side.redis.exists("lock"), side.redis.llen("tokens")) == (0, 1)


def an_ack_keeps_its_record(side: Side) -> None:
    side.exchange([Ack(side.lease("a"))])
    side.exchange([Ack(side.lease("b"), Payload("json", b"1"))])
    side.exchange([Ack(side.lease("c"), Payload("json", b"1"), envelope=b"kept")])


def several_messages_and_acks(side: Side) -> None:
    for names in ("abc", "de", [f"many{number}" for number in range(20)]):
        for name in names:
            side.push(name)
        acks = [Ack(side.held.pop()) for _ in side.held[1:]]
        answer = side.exchange(acks, [(each.delivery, True) for each in acks[:1]], limit=30)
        assert [each.job_id for each in answer.deliveries] == list(names)


def an_id_occurs_twice_in_one_exchange(side: Side) -> None:
    side.push("a")
    side.push("a")
    first, _ = side.exchange(limit=4).deliveries
    side.exchange([Ack(first), Ack(first)], [(first, True)])


def the_server_is_flushed_while_the_worker_is_idle(side: Side) -> None:
    side.redis.flushall()
    side.lease("a")


def maintenance_has_removed_the_queue(side: Side) -> None:
    side.store.maintain()
    side.lease("a")


def the_jobs_are_evicted(side: Side) -> None:
    side.lease("a")
    side.redis.delete("{taskmq}:jobs")
    side.lease("b")


def the_envelopes_are_evicted(side: Side) -> None:
    side.lease("a")
    side.redis.delete("{taskmq}:envelopes")
    side.lease("b")


def the_worker_has_timed_out(side: Side) -> None:
    side.exchange()
    side.push("a")
    side.store._clock_offset = -3600.0
    assert not side.exchange().deliveries


def a_later_exchange_has_overtaken(side: Side) -> None:
    side.lease("a")
    side.push("b")
    side.redis.hset("{taskmq}:jobs", side.store._recovery.marker()["name"], "100")
    assert not side.exchange().deliveries


def a_reply_is_lost(side: Side) -> None:
    server, send = side.store._server, side.store._server.send

    def lose_reply(*arguments: Any) -> None:
        send(*arguments)
        raise TransportUnavailable("lost")

    side.push("a")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(server, "send", lose_reply)
        with pytest.raises(TransportUnavailable):
            side.exchange()
    assert [each.job_id for each in side.exchange().deliveries] == ["a"]


def keys_have_another_type(side: Side) -> None:
    side.redis.mset({"q": "text", "unacked": "text"})
    side.push("a", "q:3")
    side.ack(*side.exchange().deliveries)
    side.redis.delete("q")
    side.ack(side.lease("b"))


def a_message_fills_the_batch(side: Side) -> None:
    side.push("a", size=exchange.MAX_BATCH_BYTES)
    side.push("b")
    assert len(side.exchange(limit=4).deliveries) == 1


def the_server_is_full(side: Side) -> None:
    delivery = side.lease("a")
    side.push("b")
    side.push("c")
    side.redis.config_set("maxmemory", 1)
    try:
        (second,) = side.exchange().deliveries
        assert side.ack(second).deliveries
        assert list(side.exchange([Ack(delivery, Payload("json", b"1"))]).settled) == [Settled.DONE]
    finally:
        side.redis.config_set("maxmemory", 0)


def random_steps(side: Side, draw: random.Random) -> None:
    def settle(kind: Callable[[Delivery], Any]) -> None:
        if side.held:
            side.exchange([kind(side.held.pop(0))], **reservation())

    def reservation() -> dict[str, Any]:
        return {"limit": draw.choice([1, 1, 4]), **draw.choice([{}, TWO, TWO])}

    odd_messages = "text", '{"headers": {"id": "b"}}', LISTS.placeholder
    rare: list[Callable[[], Any]] = [
        lambda: side.redis.lpush(draw.choice(KEYS), draw.choice(odd_messages)),
        lambda: side.store.enqueue([job(id=name, workflow="w", enqueued_at=1.0)]),
        lambda: side.store.enqueue([job(id=name, expires_at=side.clock.now() + 2, eta=4e9)]),
        lambda: (side.store.pause("q", by="ann"), side.exchange(), side.store.resume("q")),
        lambda: side.clock.advance(40),
        lambda: settle(Nack),
        lambda: settle(Release),
        lambda: settle(lambda delivery: Defer(delivery, 3.0)),
        lambda: settle(lambda delivery: Defer(delivery, 0.0, behind=True)),
    ]
    for number in range(60):
        name = f"job{number}"
        side.clock.advance(0.25)
        for _ in range(draw.choice([0, 0, 1, 1, 2])):
            side.push(f"m{draw.randrange(30)}", draw.choice(KEYS), draw.choice([10, 10, 5000]))
        if draw.random() < 0.25:
            draw.choice(rare)()
        draw.shuffle(side.held)
        ended = [side.held.pop() for _ in side.held[: draw.choice([0, 1, 1, 3])]]
        acks = [Ack(each, draw.choice([None, Payload("json", b"1")])) for each in ended]
        unrecorded = [(each, True) for each in ended if draw.random() < 0.7]
        side.exchange(acks, unrecorded, **reservation())


@pytest.fixture
def compare(redis_url: str, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    def run(steps: Callable[[Side], None], lists: Lists = LISTS) -> None:
        logs = []
        for is_lone in (exchange.may_use_fast_path, lambda *_: False):
            monkeypatch.setattr(inbound, "may_use_fast_path", is_lone)
            with closing(Side(redis_url, lists)) as side:
                steps(side)
                logs.append(side.log)
        for fast, general in zip(*logs, strict=True):
            assert fast == general

    return run


@pytest.mark.parametrize(
    "steps",
    [
        a_message_is_done_twice,
        the_next_message_has_the_same_id,
        a_lease_has_ended,
        a_running_job_is_revoked,
        a_running_job_gets_steps,
        a_job_has_a_later_delivery,
        another_consumer_has_taken_a_placeholder,
        a_placeholder_names_a_missing_job,
        a_delayed_job_expires,
        a_stopped_worker_has_left_a_job,
        the_worker_holds_the_watch_lock,
        an_ack_keeps_its_record,
        several_messages_and_acks,
        an_id_occurs_twice_in_one_exchange,
        the_server_is_flushed_while_the_worker_is_idle,
        maintenance_has_removed_the_queue,
        the_jobs_are_evicted,
        the_envelopes_are_evicted,
        the_worker_has_timed_out,
        a_later_exchange_has_overtaken,
        a_reply_is_lost,
        keys_have_another_type,
        a_message_fills_the_batch,
        the_server_is_full,
    ],
)
def test_the_fast_path_matches_the_general_path(
    compare: Callable[..., None], steps: Callable[[Side], None]
) -> None:
    compare(steps)


@pytest.mark.parametrize("seed", range(6))
def test_the_paths_match_in_random_sequences(compare: Callable[..., None], seed: int) -> None:
    lists = replace(LISTS, in_order=seed % 2 == 0, unacked="unacked" if seed % 3 else None)
    compare(lambda side: random_steps(side, random.Random(seed)), lists)


@pytest.fixture
def store(redis_url: str) -> Iterator[InboundStore]:
    with closing(InboundStore(parse(redis_url), FakeClock(), LISTS)) as made:
        yield made


@pytest.mark.parametrize("is_recorded", [False, True])
@pytest.mark.parametrize(("count", "limit"), [(1, 1), (1, 8), (3, 8)])
def test_ordinary_messages_take_the_fast_path(
    store: InboundStore, redis_server: services.Redis, count: int, limit: int, is_recorded: bool
) -> None:
    for turn in "ab":
        store.command("LPUSH", "q", *(message(f"{turn}{number}") for number in range(count)))
        redis_server.cli("CONFIG", "RESETSTAT")
        held = store.exchange((), wanted(limit)).deliveries
        unrecorded = [(each, True) for each in held if not is_recorded]
        answer = store.exchange(list(map(Ack, held)), wanted(limit), unrecorded)
        assert list(answer.settled) == [Settled.DONE] * count
    stats = redis_server.cli("INFO", "commandstats")
    calls = dict(re.findall(r"^cmdstat_(?!eval)(\w+):calls=(\d+)", stats, re.MULTILINE))
    assert "del" not in calls  # the general path's first write
    assert sum(map(int, calls.values())) <= MOST_COMMANDS + 7 * (count - 1)


def test_a_busy_workers_marker_does_not_expire(redis_url: str) -> None:
    with closing(Side(redis_url)) as side:
        for day in range(9):
            side.clock.advance(86_400)
            side.store.maintain()
            assert side.redis.zcard("{taskmq}:marker_ends") == 1
            side.ack(side.lease(f"day{day}"))


def test_a_message_is_delivered_where_lrange_is_denied(start_service: Callable[..., Any]) -> None:
    server = start_service(services.Redis, users=["user default on nopass ~* &* +@all -lrange"])
    with closing(InboundStore(parse(server.url), FakeClock(), LISTS)) as store:
        for name in "ab":
            store.command("LPUSH", "q", message(name))
            (held,) = store.reserve(wanted())
            assert held.job_id == name
            answer = store.exchange([Ack(held)], wanted(), [(held, True)])
            assert list(answer.settled) == [Settled.DONE]


def test_the_lease_after_a_messages_is_published(start_service):
    """The message's own lease was not, so a listener may know of no deadline."""
    with closing(Side(start_service(services.Redis).url)) as side:
        taken = side.lease("message")
        with side.redis.pubsub() as channel:
            channel.subscribe("{taskmq}:queue:q")
            assert channel.get_message(timeout=PATIENCE)["type"] == "subscribe"
            assert side.store.exchange([Ack(taken, spawn=[job()])], wanted(lease=600)).deliveries
            side.redis.publish("{taskmq}:queue:q", "end")
            assert channel.get_message(timeout=PATIENCE)["data"] != b"end"
