"""kombu's Redis lists on a server that runs no Lua: see `taskmq_celery.wire.redis.claims`."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cached_property
from typing import Any

from kombu.utils.scheduling import cycle_by_name
from redis import ResponseError

from taskmq import Config
from taskmq.base.idle_calls import IdleGate
from taskmq.errors import TransportUnavailable
from taskmq.transport.lease_grace import grace_period
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.broker.fetched import NOTES, Fetched
from taskmq_celery.wire.kombu_sockets import close_idle_sockets
from taskmq_celery.wire.messages import (
    BrokerMessage,
    MalformedMessage,
    MessageReader,
    parse_payload,
)
from taskmq_celery.wire.placeholder import PLACEHOLDER_TAG
from taskmq_celery.wire.polling import idle_interval, lease_settings, polling_interval
from taskmq_celery.wire.priorities import priority_step
from taskmq_celery.wire.redis.arrivals import Arrivals
from taskmq_celery.wire.redis.claims import MISSING, Claims, Owner, Slot, purge_unrecovered, recover
from taskmq_celery.wire.redis.diagnosis import connection_findings
from taskmq_celery.wire.redis.fanout import FanoutReader
from taskmq_celery.wire.redis.kombu_queues import KombuQueues
from taskmq_celery.wire.redis.list_sizes import ListSizes
from taskmq_celery.wire.redis.native_store import stranded_jobs
from taskmq_celery.wire.redis.oldest_message import oldest_ready_at
from taskmq_celery.wire.redis.pipelines import Options, Pipelines, is_temporary
from taskmq_celery.wire.redis.settings import connection_options, list_layout

from .base import BEAT_QUEUE, REVOKED_QUEUE, Demand, logger
from .claiming import RECOVERY_INTERVAL, ClaimingDriver

__all__ = ["RedisDriver"]

MAX_CLAIM = 1000
STRANDED_INTERVAL = 60.0


class RedisDriver(ClaimingDriver):
    """The handle of a claimed message is its `Slot`; of a browsed one, its list and its bytes."""

    outlives_connection = True
    close_timeout = 5.0

    def __init__(self, app: CeleryApp, connection: Any, learned: dict[str, Any]) -> None:
        super().__init__(app, connection, learned)
        if "lists" not in learned:
            learned["lists"] = list_layout(app)
        self._lists = learned["lists"]
        strategy = connection.transport_options.get("queue_order_strategy")
        self._order = cycle_by_name(strategy or "round_robin")()
        self._sizes = ListSizes()
        self._subscription = ExitStack()
        self._arrivals: Arrivals | None = None
        self._fanout: Pipelines | None = None
        self._queues: KombuQueues | None = None
        self._gate = IdleGate(idle_interval(app.conf), self._activity)
        self._has_backlog = True
        self._others: list[Owner] = []
        self._others_at = self._stranded_at = 0.0
        self._looked_at = self._steady_since = -math.inf

    @cached_property
    def channel(self) -> Any:
        """The kombu channel. It only encodes and decodes messages, so its socket is closed."""
        self.connection.ensure_connection(max_retries=len(self.connection.alt), interval_start=0)
        close_idle_sockets(self.connection.default_channel)
        return self.connection.default_channel

    @cached_property
    def _options(self) -> Options:
        _ = self.channel  # kombu finds the server that answers
        return connection_options(self.app, self.connection)

    @cached_property
    def _redis(self) -> Pipelines:
        return Pipelines(self._options, is_consumer=True)

    @cached_property
    def _claims(self) -> Claims:
        claims: Claims = self.learned.setdefault("claims", Claims(self._lists.prefix, self._lease))
        claims.resume(self._redis)
        return claims

    @cached_property
    def _lease(self) -> float:
        return lease_settings(self.app.conf).get("lease", Config().lease)

    # -- consuming

    def subscribe(self, queues: Mapping[str, Any]) -> None:
        self._subscription.close()
        self.queues, self._arrivals, self._queues = dict(queues), None, None
        self._order.update(list(queues))
        if queues:
            self._claims.renew(self._redis)
            names = list(queues)
            self._queues = KombuQueues(self.app, self._lists.prefix, names)
            fanout = FanoutReader(self.app, self._lists, names, self._push_temporary)
            self._subscription.callback(fanout.close)
            self._arrivals = Arrivals(self.app.conf, self._options, self._lists, names, self.wake)
            self._subscription.callback(self._arrivals.close)

    def _push_temporary(self, key: str, message: str, ttl: float) -> None:
        """Called in the thread of the `FanoutReader`."""
        self._fanout = self._fanout or Pipelines(self._options)
        self._fanout.refresh()
        self._fanout.atomically([("LPUSH", key, message), ("EXPIRE", key, int(ttl))])

    def fetch(self, demand: Demand) -> list[Fetched]:
        # While more messages wait here than there is room for, a later claim gets a larger batch.
        if self._arrivals is None or demand.room <= demand.ready or not self._arrivals.take():
            return []
        return self._claim(self._order.consume(len(self.queues)), min(demand.room, MAX_CLAIM))

    def claim(self, queue: str, limit: int) -> list[Fetched]:
        return self._claim([queue], limit)

    def _claim(self, queues: Sequence[str], limit: int) -> list[Fetched]:
        sources = self._sources(queues)
        claimed: list[tuple[Slot, bytes]] = []
        if self._has_backlog:
            claimed, counts = [], self._sizes.lengths(self._redis, list(sources))
        else:  # a lone message needs no second round trip, and the first list is next in any case
            first = next(iter(sources))
            claimed, counts = self._claims.take_and_count(self._redis, {first: 1}, sources)
        left, lengths = sum(counts), dict(zip(sources, counts, strict=True))
        if claimed:
            self._order.rotate(sources[claimed[0][0].source][1])
        elif wanted := self._share(lengths, sources, limit):
            max_count = min(self._sizes.claim_limit(key, lengths[key]) for key in wanted)
            wanted = (
                self._share(lengths, sources, max_count) if max_count < wanted.total() else wanted
            )
            claimed = self._claims.take(self._redis, wanted)
            left -= len(claimed)
        self._sizes.record([(slot.source, len(payload)) for slot, payload in claimed], lengths)
        self._has_backlog = left > 0
        if self._redis.sentinels is not None:
            self._redis.sentinels.note_fetch(len(claimed), len(claimed) + (not left))
        if self._arrivals is not None:
            if claimed:
                self._arrivals.hand_over(self._redis)
            self._arrivals.expect(more=self._has_backlog, is_full=len(claimed) >= limit)
        found = [self.decode(sources[slot.source][1], payload, slot) for slot, payload in claimed]
        return self._without_placeholders(found)

    def _sources(self, queues: Sequence[str]) -> dict[str, tuple[int, str]]:
        """The step and the queue of each list, in the order in which kombu reads them."""
        keys = {name: self._lists.of(name) for name in queues}
        return {keys[name][step]: (step, name) for step in self._lists.steps for name in keys}

    def _share(
        self, sizes: Mapping[str, int], sources: Mapping[str, tuple[int, str]], limit: int
    ) -> Counter[str]:
        """How many messages to take from each list. Queues take turns within a priority step."""
        wanted = Counter[str]()
        for step in self._lists.steps:
            keys = [key for key, size in sizes.items() if size and sources[key][0] == step]
            while keys and limit:
                key = keys.pop(0)
                turn = limit if self._lists.in_order else max(1, limit // (len(keys) + 1))
                count = min(turn, sizes[key] - wanted[key])
                wanted[key] += count
                limit -= count
                if wanted[key] < sizes[key]:
                    keys.append(key)
        for key in wanted:
            self._order.rotate(sources[key][1])
        return wanted

    def _without_placeholders(self, found: list[Fetched]) -> list[Fetched]:
        """A placeholder stands for a workflow step in the store of workers that run Lua."""
        placeholders = {
            each for each in found if each.message.properties.get("delivery_tag") == PLACEHOLDER_TAG
        }
        if not placeholders:
            return found
        self._stranded_at = 0.0
        self._gate.reopen()
        self.ack(list(placeholders))
        return [each for each in found if each not in placeholders]

    def decode(self, queue: str, payload: bytes, handle: Any) -> Fetched:
        with suppress(MalformedMessage):
            message = parse_payload(payload)
            if isinstance(message.headers, dict) and NOTES not in message.headers:
                return Fetched(queue, message, handle)  # kombu's own decoding takes twice as long
        return super().decode(queue, payload, handle)

    def keep_alive(self, held: Sequence[Fetched]) -> list[Fetched]:
        self._claims.renew(self._redis, is_idle=not held)
        return super().keep_alive(held)

    def recover(self) -> None:
        """Local processes are checked on every call. Redis is asked only if that can help."""
        is_due = self._gate.passes()
        if is_due and self._queues is not None:
            with suppress(ResponseError):  # an ACL may hide the keys
                if self._queues.sweep(self._redis.call):
                    self._gate.reopen()
        is_overdue = self._others and time.monotonic() >= self._others_at
        if is_due or is_overdue or any(other.has_exited() for other in self._others):
            alive = recover(self._redis, self._lists.prefix, self._grace_period)
            self._others = [item for name, item in alive.items() if name != self._claims.owner]
            interval = max(self._lease / 4, 6 * (polling_interval(self.app.conf) or 0))
            self._others_at = 0.0 if MISSING in self._others else time.monotonic() + interval
        if is_due and time.monotonic() >= self._stranded_at:
            self._stranded_at = time.monotonic() + STRANDED_INTERVAL
            for text in stranded_jobs(self._redis, self._options, list(self.queues)):
                logger.warning("%s", text)

    def _grace_period(self) -> float:
        """Record a look at the leases. Missing owners need no grace period if this connection has
        looked regularly for a whole one: Redis was then reachable for them too."""
        now, period = time.monotonic(), grace_period(self._lease)
        if now - self._looked_at > max(self._lease / 2, 1.5 * RECOVERY_INTERVAL):
            self._steady_since = now
        self._looked_at = now
        return period if now - self._steady_since < period else 0.0

    def _activity(self) -> int:
        return self._arrivals.count if self._arrivals else -1

    def store_signals(self) -> int | None:
        return self._arrivals.native_signals if self._arrivals else None

    def can_recover(self, error: Exception) -> bool:
        is_outage = isinstance(error, TransportUnavailable) or is_temporary(error)
        return is_outage or super().can_recover(error)

    # -- settling

    def ack(self, messages: Sequence[Fetched]) -> None:
        self._claims.delete(self._redis, [fetched.handle for fetched in messages])

    def requeue(self, messages: Sequence[Fetched]) -> None:
        readable = [each for each in messages if each.error is None]
        marked = {m.handle: self.encode(m.queue, m.copy(redelivered=True)) for m in readable}
        self._claims.rewrite(self._redis, marked)
        self._claims.release(self._redis, [fetched.handle for fetched in messages])

    def release(self, fetched: Fetched) -> None:
        self._claims.release(self._redis, [fetched.handle])

    def retry(self, fetched: Fetched) -> None:
        self.republish(fetched, redelivered=True)  # to the tail, as in Celery

    def rewrite(self, fetched: Fetched, payload: str) -> None:
        self._claims.rewrite(self._redis, {fetched.handle: payload})

    # -- administration

    def put(self, queue: str, message: BrokerMessage) -> None:
        step = self._lists.steps[0]
        with suppress(TypeError, ValueError):  # a dead letter may have any priority
            step = priority_step(self._lists.steps, message.properties.get("priority"))
        self._redis.refresh()
        self._redis.call("LPUSH", self._lists.of(queue)[step], self.encode(queue, message))

    @contextmanager
    def browse(self, queue: str) -> Iterator[list[Fetched]]:
        keys = list(self._lists.of(queue).values())
        if queue in (BEAT_QUEUE, REVOKED_QUEUE):  # their messages have no priority
            del keys[1:]
        self._redis.refresh()
        lists = zip(keys, self._redis.send([("LRANGE", key, 0, -1) for key in keys]), strict=True)
        yield [
            self.decode(queue, item, (key, item)) for key, items in lists for item in items[::-1]
        ]

    def remove(self, fetched: Fetched) -> None:
        key, payload = fetched.handle
        self._redis.call("LREM", key, -1, payload)

    def depth(self, queue: str) -> int:
        self._redis.refresh()
        return sum(self._redis.send([("LLEN", key) for key in self._lists.of(queue).values()]))

    def oldest_ready_at(self, queue: str) -> float | None:
        reader = MessageReader(self.app, checks_bodies=False)
        return oldest_ready_at(self._redis.call, self._lists.of(queue).values(), reader)

    def purge(self, queue: str) -> int:
        keys = self._lists.of(queue).values()
        self._redis.refresh()
        replies = self._redis.atomically([*(("LLEN", key) for key in keys), ("DEL", *keys)]) or []
        return sum(replies[:-1])

    def purge_as_celery(self, queue: str) -> int:
        self._redis.refresh()
        return sum(purge_unrecovered(self._redis, key) for key in self._lists.of(queue).values())

    def reclaim(self) -> int:
        return len(recover(self._redis, self._lists.prefix))

    def findings(self) -> list[str]:
        stranded = stranded_jobs(self._redis, self._options, list(self.app.amqp.queues))
        return [*connection_findings(self.app, self.connection), *stranded]

    def record_finished(self, messages: Sequence[Fetched]) -> None:
        self.learned["claims"].record_finished([fetched.handle for fetched in messages])

    def leave(self) -> None:
        self._claims.end(self._redis)

    def close(self) -> None:
        self._subscription.close()
        for pipelines in filter(None, (vars(self).get("_redis"), self._fanout)):
            pipelines.close()
        super().close()
