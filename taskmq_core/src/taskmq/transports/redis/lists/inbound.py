"""A Redis store that also takes JSON messages from lists that other programs push to.

One script pops a message and leases it as a job, so no crash can lose it in between. The job has
the id and task of the message's ``headers``, and an envelope that wraps the message as it was.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice, takewhile
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from taskmq.base.clock import Clock
from taskmq.base.deadlines import anew
from taskmq.codec import Payload
from taskmq.errors import TransportUnavailable
from taskmq.jobs.deliveries import INDEFINITELY
from taskmq.jobs.envelope import Envelope, Sealed, load
from taskmq.records import MaintenanceReport, WorkerRecord
from taskmq.transport import Ack, Delivery, Enqueued, Exchange, LeaseStatus, Reservation, Settlement
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.enqueue import enqueue
from taskmq.transports.redis.exchange import MESSAGE_FAST_PATH, Answer, may_use_fast_path
from taskmq.transports.redis.options import Options
from taskmq.transports.redis.server import Server
from taskmq.transports.redis.shared_results import SHARED_CODEC, shared_name
from taskmq.transports.redis.slices import apply_slices
from taskmq.transports.redis.transport import RedisTransport, on_leases
from taskmq.transports.redis.wire import Arguments, encode, payload_of, raw_bytes

from .keys import Lists
from .recovery import PAGE_TIMEOUT, Recovery
from .requeue import Rewrite, Slice, ensure_placeholders, return_jobs, return_messages
from .watcher import ListWatcher

__all__ = ["Budgeted", "InboundStore", "Room", "taken_at", "wrap_message", "wrapped_message"]

REVOCATION_BATCH = 1000
HEAD = b'{"v":1,"codec":"inbound","id":'
PAGE = 1000
MAX_RESTORES = 4
MAX_UNANSWERED = 10_000
MAX_FAST_PATH_ACKS = 16
RENEWAL_INTERVAL = 600.0
"""Seconds after which a worker skips the fast path once. Only the full exchange extends the life of
its marker, and claims the store."""
CANCELLATION_TTL = 7 * 86_400
DELETE_LIST = (
    "local kept = tonumber(ARGV[1]) local size = redis.call('LLEN', KEYS[1]) - kept "
    "if kept > 0 then redis.call('LTRIM', KEYS[1], -kept, -1) "
    "else redis.call('UNLINK', KEYS[1]) end "
    "local marked = redis.call('HGET', KEYS[2], KEYS[1]) redis.call('HDEL', KEYS[2], KEYS[1]) "
    "return math.max(0, size - tonumber(marked or 0))"
)
"""Deletes all but the ARGV[1] oldest entries of a list, and returns the number of messages."""


class Budgeted(NamedTuple):
    """The dead letters of an exchange that count towards a budget. Older ones make room."""

    max_bytes: int
    envelopes: Mapping[str, bytes | None]
    """By job id: the envelope to keep instead of the stored one, or ``None``."""


class Room(msgspec.Struct, kw_only=True, omit_defaults=True):
    """How many rate-limited tasks and ETA tasks an exchange may take from the lists; ``None`` for
    any number. A list is read up to the first message that does not fit."""

    tasks: str
    """The names of the rate-limited tasks, each between two line feeds."""
    limited: int | None = None
    etas: int | None = None

    @property
    def fits_any_message(self) -> bool:
        return all(count is None or count > 0 for count in (self.limited, self.etas))


def wrap_message(job: Envelope, message: bytes) -> Sealed:
    """The envelope that gives an inbound job another message. Raises `MessageError`."""
    values = job.id, job.task, job.queue, job.priority, job.result_ttl, job.enqueued_at
    layout = b'%b,"task":%b,"queue":%b,"priority":%b,"result_ttl":%b,"enqueued_at":%b,"args":[\n'
    data = HEAD + layout % tuple(map(msgspec.json.encode, values)) + message + b"]}"
    return Sealed(load(data), data)


def wrapped_message(envelope: bytes) -> bytes | None:
    """The message inside the envelope of an inbound job; ``None`` for any other envelope."""
    return envelope[envelope.index(b"\n") + 1 : -2] if envelope.startswith(HEAD) else None


def taken_at(envelope: bytes) -> float | None:
    """When the message of an inbound job left its list. Later messages have later times."""
    end = envelope.index(b',"args":[\n')
    _, found, number = envelope[:end].rpartition(b',"enqueued_at":')
    return float(number) if found else None


def _are_plain_acks(settlements: Sequence[Settlement]) -> bool:
    return all(type(each) is Ack and not each.spawn for each in settlements)


class InboundStore(RedisTransport):
    """`RedisTransport` with inbound lists. A message that is released on its first delivery goes
    back to the head of its list."""

    capabilities = replace(RedisTransport.capabilities, priority_aging=False)
    """The messages in the lists have no time from which they could age."""

    def __init__(
        self, options: Options, clock: Clock, lists: Lists, server: Server | None = None
    ) -> None:
        super().__init__(options, clock, server)
        self.lists = lists
        self._recovery = Recovery(self.run, clock, self.server_clock)
        self._unanswered: list[int] = []  # the next exchange releases what these have leased
        self._local_time, self._reply_timeout = clock.now, options.timeout
        self._clock_offset: float | None = None  # the server's clock minus ours
        self._renewed_at = -math.inf

    def _enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        return enqueue(self._server, sealed, self._now(), lists=self.lists)

    @on_leases
    def exchange(
        self,
        settlements: Sequence[Settlement] = (),
        reservation: Reservation | None = None,
        unrecorded: Sequence[tuple[Delivery, bool]] = (),
        budgeted: Budgeted | None = None,
        etas: Sequence[str] = (),
        *,
        room: Room | None = None,
        continued: Sequence[str] = (),
    ) -> Exchange:
        """``unrecorded`` are acked inbound jobs whose records are deleted at once, each with
        whether its result is ignored. ``etas`` are the ids of those deferred until their ETA.
        ``continued`` are the ids of acked jobs that go on in a later message."""
        if not settlements and reservation is None:
            return Exchange()
        arguments = self._arguments(settlements, reservation)
        arguments["lists"] = self.lists
        if unrecorded:
            arguments["unrecorded"] = [(d.job_id, d.token, ignored) for d, ignored in unrecorded]
        if continued:
            arguments["continued"] = dict.fromkeys(continued, True)
        if etas:
            arguments["etas"] = dict.fromkeys(etas, True)
        if budgeted is not None:
            kept = budgeted.envelopes.items()
            arguments["failure_bytes"] = budgeted.max_bytes
            arguments["budgeted"] = {name: data is None or raw_bytes(data) for name, data in kept}
        recovery = self._recovery
        arguments["feeding"] = recovery.begin_settling(settlements) or None
        watched = self._watchers.begin(reservation)
        arguments["watch_lock"] = watched.lock
        if room is not None:
            arguments["room"] = room
        is_simple = (
            may_use_fast_path(settlements, reservation, MAX_FAST_PATH_ACKS)
            and _are_plain_acks(settlements)
            and not arguments["feeding"]
            and (room is None or room.fits_any_message)
            and 0 <= self._local_time() - self._renewed_at < RENEWAL_INTERVAL
        )
        answer, parts = self._exchange_restoring(arguments, is_simple=is_simple)
        if not is_simple and answer.deliveries:
            self._renewed_at = self._local_time()
        exchange = self._exchange_of(answer, parts)
        if answer.is_throttled:
            exchange = replace(exchange, is_throttled=True)
        exchange = watched.finish(exchange)
        recovery.record(arguments["marker"]["next"], settlements, reservation, exchange, answer)
        has_adopted = answer.has_uncopied and reservation and recovery.adopt(reservation)
        audit_at = 0.0 if recovery.audit() or has_adopted else recovery.next_audit_at()
        due_at = exchange.next_due_at
        if reservation is None or audit_at is None or (due_at is not None and due_at <= audit_at):
            return exchange
        return replace(exchange, next_due_at=audit_at)

    def _exchange_restoring(
        self, arguments: Arguments, *, is_simple: bool
    ) -> tuple[Answer, Sequence[Any]]:
        """An exchange that is repeated if jobs have to be restored first. ``is_simple`` lets the
        script try exchange_message.lua."""
        for _ in range(MAX_RESTORES):
            marker = arguments["marker"] = self._recovery.marker()
            unanswered = marker["unanswered"] = self._unanswered[-MAX_UNANSWERED:] or None
            if self._clock_offset is not None:
                marker["timeout_at"] = self._local_time() + self._clock_offset + self._reply_timeout
            fast_path = (MESSAGE_FAST_PATH,) if is_simple and not unanswered else ()
            asked_at = self._local_time()
            try:
                data, *parts = self._server.send("exchange", encode(arguments), *fast_path)
            except TransportUnavailable:
                self._unanswered = [*(unanswered or ()), marker["next"]]
                raise
            answer = self._answer_of(data)
            if answer.now is not None:
                self._clock_offset = answer.now - self._local_time()
                self.server_clock.observe(asked_at, answer.now)
            if answer.survived is not None:
                self._recovery.restore_all(answer.survived)
            elif answer.has_lost_edges:
                self._recovery.restore_edges(arguments.pop("feeding"))
            else:
                self._unanswered = [] if unanswered else self._unanswered
                return answer, parts
        raise TransportUnavailable(
            "Redis evicts this worker's tasks as fast as they are stored: raise maxmemory, or set "
            "maxmemory-policy to noeviction"
        )

    @on_leases
    def extend(self, deliveries: Sequence[Delivery], lease: float) -> list[LeaseStatus]:
        return self._recovery.statuses(deliveries, partial(super().extend, deliveries, lease))

    @on_leases
    def check(self, deliveries: Sequence[Delivery]) -> list[LeaseStatus]:
        return self._recovery.statuses(deliveries, partial(super().check, deliveries))

    def maintain(self, limit: int = 1000) -> MaintenanceReport:
        return self._maintain({"limit": limit, "unacked": self.lists.unacked})

    def deregister(self, worker_id: str) -> None:
        self._recovery.finish()
        with anew(PAGE_TIMEOUT):
            super().deregister(worker_id)

    def return_messages(
        self, queue: str, rewrite: Rewrite, live_workers: Collection[str] = ()
    ) -> Iterator[Slice]:
        """See `requeue.return_messages`."""
        horizon = self._local_time() + INDEFINITELY / 2
        return return_messages(self.run, queue, self._by_own_clock(rewrite), live_workers, horizon)

    def return_jobs(self, settled: Sequence[Delivery], rewrite: Rewrite) -> Iterator[Slice]:
        """Like `return_messages`, for the jobs of these deliveries."""
        jobs = [(each.job_id.encode(), each.token) for each in settled]
        return return_jobs(self.run, jobs, self._by_own_clock(rewrite))

    def _by_own_clock(self, rewrite: Rewrite) -> Rewrite:
        """A message's ETA counts by the clocks of the workers."""
        offset = self.clock_offset()
        return lambda job: rewrite(job._replace(visible_at=job.visible_at - offset))

    def delayed_jobs(self, queues: Collection[str]) -> list[tuple[float, str]]:
        """See `Recovery.delayed_jobs`."""
        return self._recovery.delayed_jobs(queues)

    def record_cancellation(self, queue: str, worker_id: str) -> None:
        """Record that a worker stops consuming a queue now, and keeps its delayed jobs."""
        key, now = f"cancelled:{worker_id}:{queue}", str(self._local_time())
        self._server.ask("SET", key, now, "EX", str(CANCELLATION_TTL))

    def cancellations(self, queue: str, workers: Sequence[WorkerRecord]) -> dict[str, float]:
        """When those of ``workers`` that have cancelled a queue did so, by worker id."""
        others = [each for each in workers if queue not in each.queues]
        keys = [self._server.name(f"cancelled:{each.id}:{queue}") for each in others]
        times = zip(others, self.command("MGET", *keys) if keys else (), strict=True)
        return {each.id: float(at) for each, at in times if at and float(at) >= each.started_at}

    def ensure_placeholders(self, queue: str, counts: Mapping[int, int]) -> None:
        """See `requeue.ensure_placeholders`."""
        ensure_placeholders(self.run, queue, counts)

    def forget_placeholders(self, queue: str) -> None:
        """Record that a queue's lists have no placeholders."""
        self._server.ask("HDEL", "placeholders", *self.lists.of(queue).values())

    def inputs_of(self, job_id: str) -> dict[str, Payload]:
        """The results that a delivery of the job would have. Raises `TransportError`."""
        edges = self._server.ask_pairs(f"edges:{job_id}")
        inputs = {name.decode(): payload_of(edge[1:]) for name, edge in edges if edge[:1] == b"="}
        for name, each in inputs.items():
            if each.codec == SHARED_CODEC:
                result = self._server.ask("HGET", "shared", shared_name(name, each.data))
                inputs[name] = payload_of(result) if result else each
        return inputs

    def _finish_batch(self, name: str) -> None:
        apply_slices(self._server, name, self._now(), self.lists)

    def run(self, script: str, arguments: Arguments) -> Any:
        """Run one of the store's scripts. Raises `TransportError`."""
        return self._server.run(script, {"now": self._now(), "lists": self.lists, **arguments})

    def watch(
        self, queues: Sequence[str], check_interval: float, poll_interval: float | None
    ) -> ListWatcher:
        """Like ``listen(queues)``, and also wakes for messages in the lists of these queues."""
        watch = self.lists.watch(self._server, queues, check_interval, poll_interval)
        return self._watch(queues, watch)

    def claim(self, key: str, owner: str, ttl: float) -> bool:
        """Whether ``owner`` is the first to claim a key, which then expires after ``ttl``."""
        self._server.ask("SET", f"claim:{key}", owner, "NX", "EX", str(int(ttl)))
        return self._server.ask("GET", f"claim:{key}") in (None, owner.encode())

    def set_revocation_times(self, task_ids: Sequence[str], at: float, ttl: float) -> None:
        """Record when these ids were last revoked, for ``ttl`` seconds. A finished job cannot."""
        for start in range(0, len(task_ids), REVOCATION_BATCH):
            batch = task_ids[start : start + REVOCATION_BATCH]
            self._server.ask("ZADD", "revoked_at", *(w for each in batch for w in (str(at), each)))
        self._server.ask("ZREMRANGEBYSCORE", "revoked_at", "-inf", str(at - ttl))
        self._server.ask("EXPIRE", "revoked_at", str(int(ttl)))

    def revocation_time(self, task_id: str) -> float | None:
        at = self._server.ask("ZSCORE", "revoked_at", task_id)
        return None if at is None else float(at)

    def purge(self, queue: str) -> int:
        messages = sum(self._delete_list(key, 0) for key in self.lists.of(queue).values())
        return messages + super().purge(queue)

    def purge_unscheduled(
        self,
        queue: str,
        is_kept: Callable[[bytes], bool],
        max_kept: int | None,
        *,
        has_consumer: bool,
    ) -> int:
        """Like `purge`, but the store's ETA tasks and delayed retries stay; see purge.lua. So do up
        to ``max_kept`` messages at the head of each list, as long as ``is_kept`` is true."""
        messages = 0
        for key in self.lists.of(queue).values():
            kept = sum(1 for _ in takewhile(is_kept, islice(self._oldest_first(key), max_kept)))
            messages += self._delete_list(key, kept)
        return messages + sum(self._purge(queue, keeps_scheduled=True, has_consumer=has_consumer))

    def _delete_list(self, key: str, kept: int) -> int:
        counters = self._server.name("placeholders")
        return int(self.command("EVAL", DELETE_LIST, "2", key, counters, str(kept)))

    def command(self, *words: bytes | str) -> Any:
        """Send one command, whose keys are outside the namespace. Raises `TransportError`."""
        return self._server.call(*words)

    def session(self, action: Callable[[DeadlineConnection], None]) -> None:
        """See `Server.session`."""
        self._server.session(action)

    def push_temporary(self, key: str, message: str, ttl: float) -> None:
        """Push to a list that `maintain` deletes ``ttl`` seconds after the last push.

        The key gets no expiry: a ``volatile-*`` policy would evict it with its messages.
        """
        now = self._now() or int(self.command("TIME")[0])
        self._server.ask("ZADD", "list_ends", str(now + ttl), key)
        self.command("LPUSH", key, message)

    def depths(self, queue: str) -> dict[int, int]:
        """How many messages wait in a queue's lists, by step; empty lists are left out."""
        keys = self.lists.of(queue)
        marked = self._server.ask("HMGET", "placeholders", *keys.values())
        sizes = {
            step: self.command("LLEN", key) - int(count or 0)
            for (step, key), count in zip(keys.items(), marked, strict=True)
        }
        return {step: size for step, size in sizes.items() if size > 0}

    def newest_messages(self, key: str, start: int, count: int) -> list[bytes | None]:
        """A slice of one list, counted from its newest entry. A placeholder is ``None``."""
        tag = self.lists.placeholder_tag.encode()
        page = self.command("LRANGE", key, str(start), str(start + count - 1))
        return [None if tag in each else each for each in page]

    def messages(self, queue: str) -> Iterator[tuple[int, bytes]]:
        """Step and bytes of the waiting messages, in the order in which they will be taken."""
        tag = self.lists.placeholder_tag.encode()
        for step, key in self.lists.of(queue).items():
            yield from ((step, each) for each in self._oldest_first(key) if tag not in each)

    def _oldest_first(self, key: str) -> Iterator[bytes]:
        for end in range(self.command("LLEN", key), 0, -PAGE):
            yield from reversed(self.command("LRANGE", key, str(max(0, end - PAGE)), str(end - 1)))
