"""Hold messages from kombu's lists under a lease, without Lua.

``RPOPLPUSH`` moves each message to a slot: a list of one item that belongs to one worker. A message
is therefore always in Redis, and acknowledging it is a ``DEL``. Keys, after the global prefix:

    taskmq.claims                   set of owners
    taskmq.claims:OWNER             hash: number of slots for each source list
    taskmq.claims:OWNER:lease       exists while the owner renews it
    taskmq.claims:OWNER:missed      set when its lease is found gone after a possible outage
    taskmq.claims:OWNER:N:LIST      slot N for the source list LIST
"""

from __future__ import annotations

import json
import logging
import math
import os
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import NamedTuple

import msgspec

from taskmq.base.private_folder import list_private, write_private
from taskmq.frontend.admin import has_ended, mark_of_this_process
from taskmq.records import ProcessMark

from .pipelines import Command, Pipelines
from .settings import OWNERS

__all__ = ["MISSING", "Claims", "Owner", "Slot", "purge_unrecovered", "recover"]

logger = logging.getLogger("celery.worker.consumer.consumer")

BATCH = 500
FINISHED_SUFFIX = ".finished1"
MISSED_TTL_MS = 30 * 86_400_000


class Slot(NamedTuple):
    source: str
    number: int
    key: str


class Owner(msgspec.Struct):
    """The value of a lease. It lets workers on the same host see that the owner has exited."""

    pid: int
    mark: ProcessMark | None

    def has_exited(self) -> bool:
        """False if the process cannot be seen from here."""
        here, there = mark_of_this_process(), self.mark
        if here and there and (here.boot, here.namespaces) == (there.boot, there.namespaces):
            return has_ended(self.pid, there)
        return False


MISSING = Owner(0, None)
"""Stands for an owner that has no lease, and is in its grace period."""


class Claims:
    """The slots of one worker. It outlives connections, and is not thread-safe."""

    def __init__(self, prefix: str, lease: float) -> None:
        self.owner = uuid.uuid4().hex
        self._prefix, self._lease = prefix, lease
        self._lease_ms = max(1, int(lease * 1000))
        self._key = f"{prefix}{OWNERS}:{self.owner}"
        self._process = msgspec.json.encode(Owner(os.getpid(), mark_of_this_process()))
        self._counts = Counter[str]()
        self._retired = Counter[str]()
        self._free: defaultdict[str, list[Slot]] = defaultdict(list)
        self._unanswered: list[Slot] = []
        self._renewed_at = -math.inf

    def resume(self, redis: Pipelines) -> None:
        """Continue on a new connection, and requeue the messages whose claim got no reply."""
        # A command of the old connection may still arrive: no slot that it names is used again.
        self._retired = self._counts.copy()
        self._free.clear()
        self._renewed_at = -math.inf
        self.renew(redis)
        self.release(redis, self._unanswered)
        self._unanswered = []

    def take(self, redis: Pipelines, wanted: Mapping[str, int]) -> list[tuple[Slot, bytes]]:
        """Claim the oldest messages of each list, up to the count in ``wanted``."""
        return self.take_and_count(redis, wanted, ())[0]

    def take_and_count(
        self, redis: Pipelines, wanted: Mapping[str, int], lists: Collection[str]
    ) -> tuple[list[tuple[Slot, bytes]], list[int]]:
        """`take`, and the lengths of ``lists`` after it, in one round trip."""
        slots = [self._slot(source) for source, count in wanted.items() for _ in range(count)]
        moves = [("RPOPLPUSH", slot.source, slot.key) for slot in slots]
        self._unanswered = slots
        counts = [("LLEN", key) for key in lists]
        replies = redis.atomically([*moves, *counts, *self._registration()]) or []
        payloads, sizes = replies[: len(slots)], replies[len(slots) : len(slots) + len(counts)]
        self._unanswered = []
        found = list(zip(slots, payloads, strict=True))
        self._reuse([slot for slot, payload in found if payload is None])
        return [(slot, payload) for slot, payload in found if payload is not None], sizes

    def delete(self, redis: Pipelines, slots: Sequence[Slot]) -> None:
        redis.call("DEL", *(slot.key for slot in slots))
        self._reuse(slots)

    def release(self, redis: Pipelines, slots: Sequence[Slot]) -> None:
        """Put messages back at the head of their lists, in the given order."""
        # Redis 6.0 cannot move an item to the right end of a list in one command.
        for start in reversed(range(0, len(slots), BATCH)):
            while not _return_messages(redis, slots[start : start + BATCH][::-1]):
                pass
        self._reuse(slots)

    def rewrite(self, redis: Pipelines, payloads: Mapping[Slot, str]) -> None:
        """Replace messages, except those that another worker has recovered."""
        commands: list[Command] = []
        for slot, payload in payloads.items():
            commands += [("LPUSHX", slot.key, payload), ("LTRIM", slot.key, 0, 0)]
        redis.atomically(commands)

    def renew(self, redis: Pipelines, *, is_idle: bool = False) -> None:
        """Renew the lease. With no message held, it only shows that a worker without Lua is
        running."""
        now = time.monotonic()
        if now < self._renewed_at + self._lease / (2 if is_idle else 4):
            return
        if now >= self._renewed_at + self._lease:  # another worker may have missed this one
            redis.atomically([*self._registration(), ("DEL", f"{self._key}:missed")])
        elif not (is_idle and redis.call("PEXPIRE", f"{self._key}:lease", self._lease_ms)):
            redis.atomically(self._registration())
        self._renewed_at = now

    def record_finished(self, slots: Sequence[Slot]) -> None:
        """List these slots in a file, so that a recovery on this host deletes their messages."""
        name = self.owner + FINISHED_SUFFIX
        try:
            if slots:
                write_private(name, msgspec.json.encode([slot.key for slot in slots]))
            for path in () if slots else list_private(name):
                path.unlink()
        except OSError as error:
            logger.warning("Cannot record %d finished tasks in a file: %s", len(slots), error)

    def end(self, redis: Pipelines) -> None:
        """Give up the lease, and requeue any messages that are still held."""
        redis.call("DEL", f"{self._key}:lease")
        _recover_owner(redis, self._prefix, self.owner)

    def _registration(self) -> list[Command]:
        """The commands that register this owner. Every claim sends them, since it may have been
        presumed dead."""
        commands: list[Command] = [
            ("SET", f"{self._key}:lease", self._process, "PX", self._lease_ms),
            ("SADD", self._prefix + OWNERS, self.owner),
        ]
        if counts := [word for pair in self._counts.items() for word in pair]:
            commands.append(("HSET", self._key, *counts))
        return commands

    def _slot(self, source: str) -> Slot:
        if self._free[source]:
            return self._free[source].pop()
        self._counts[source] += 1
        return _slot_of(self._key, source, self._counts[source] - 1)

    def _reuse(self, slots: Sequence[Slot]) -> None:
        for slot in reversed(slots):
            if slot.number >= self._retired[slot.source]:
                self._free[slot.source].append(slot)


def _return_messages(redis: Pipelines, slots: Sequence[Slot]) -> bool:
    """Requeue the slots' messages. If another worker has recovered one meanwhile, do nothing and
    return False."""
    keys = [slot.key for slot in slots]
    _, *payloads = redis.send([("WATCH", *keys), *(("LINDEX", key, 0) for key in keys)])
    pairs = zip(slots, payloads, strict=True)
    pushes = [("RPUSH", slot.source, payload) for slot, payload in pairs if payload is not None]
    return redis.atomically([*pushes, ("DEL", *keys)]) is not None


def recover(
    redis: Pipelines, prefix: str, grace: Callable[[], float] = lambda: 0.0
) -> dict[str, Owner]:
    """Return the messages of dead workers to their lists. The result is the other owners.

    ``grace`` is called after the leases were read. It returns the seconds that an owner without a
    lease gets to renew it, counted from when any worker first missed it.
    """
    names = [each.decode() for each in redis.call("SMEMBERS", prefix + OWNERS)]
    keys = [f"{prefix}{OWNERS}:{name}:lease" for name in names]
    leases = dict(zip(names, redis.call("MGET", *keys) if keys else (), strict=True))
    alive = {name: owner for name, lease in leases.items() if (owner := _live_owner(lease))}
    period = grace()
    for name, lease in leases.items():
        if lease is None and _is_in_grace_period(redis, f"{prefix}{OWNERS}:{name}", period):
            alive[name] = MISSING
    if count := sum(_recover_owner(redis, prefix, name) for name in names if name not in alive):
        logger.warning("Returned %d messages of dead workers to their queues", count)
    return alive


def purge_unrecovered(redis: Pipelines, key: str) -> int:
    """Empty a list, except for the messages that `recover` has put at its head. With Celery, those
    would still be unacknowledged. Returns the number of deleted messages."""
    kept, found = 0, BATCH
    while found == BATCH:
        page = redis.call("LRANGE", key, -kept - BATCH, -kept - 1)
        found = sum(1 for _ in takewhile(_is_redelivered, reversed(page)))
        kept += found
    trim: Command = ("LTRIM", key, -kept, -1) if kept else ("DEL", key)
    size, _ = redis.atomically([("LLEN", key), trim]) or (0, 0)
    return max(0, int(size) - kept)


def _is_in_grace_period(redis: Pipelines, owner_key: str, period: float) -> bool:
    """The remaining lifetime of the key ``missed`` tells how long ago it was set."""
    if not period:
        return False
    key = f"{owner_key}:missed"
    _, left = redis.send([("SET", key, 1, "NX", "PX", MISSED_TTL_MS), ("PTTL", key)])
    return bool(left < 0 or MISSED_TTL_MS - left < period * 1000)  # negative: it is back


def _recover_owner(redis: Pipelines, prefix: str, owner: str) -> int:
    """Requeue a dead owner's messages. Stops early if the owner comes back, or another worker is
    recovering it."""
    key, count = f"{prefix}{OWNERS}:{owner}", 0
    lease = f"{key}:lease"
    _delete_finished(redis, owner)
    while True:
        _, process, fields = redis.send([("WATCH", key, lease), ("GET", lease), ("HGETALL", key)])
        if _live_owner(process) is not None:
            redis.call("UNWATCH")
            return count
        if not fields:
            redis.atomically([("SREM", prefix + OWNERS, owner), ("DEL", lease, f"{key}:missed")])
            return count
        source, end = fields[0].decode(), int(fields[1])
        start = max(0, end - BATCH)
        slots = [_slot_of(key, source, number).key for number in reversed(range(start, end))]
        payloads = [
            each for each in redis.send([("LINDEX", slot_key, 0) for slot_key in slots]) if each
        ]
        commands: list[Command] = [
            *(("RPUSH", source, _redelivered(payload)) for payload in payloads),
            ("DEL", *slots),
            ("HSET", key, source, start) if start else ("HDEL", key, source),
        ]
        if redis.atomically(commands) is None:
            return count
        count += len(payloads)


def _delete_finished(redis: Pipelines, owner: str) -> None:
    """See `Claims.record_finished`."""
    for path in list_private(owner + FINISHED_SUFFIX) if owner.isalnum() else ():
        with suppress(FileNotFoundError, msgspec.DecodeError):  # another worker has it
            redis.call("DEL", *msgspec.json.decode(path.read_bytes(), type=list[str]))
            path.unlink()


def _slot_of(owner_key: str, source: str, number: int) -> Slot:
    return Slot(source, number, f"{owner_key}:{number}:{source}")


def _live_owner(lease: bytes | None) -> Owner | None:
    owner = None if lease is None else msgspec.json.decode(lease, type=Owner)
    return None if owner is None or owner.has_exited() else owner


def _is_redelivered(payload: bytes) -> bool:
    """A worker that stops marks its messages in a header instead."""
    with suppress(ValueError, KeyError, TypeError):
        return bool(json.loads(payload)["properties"]["delivery_info"]["redelivered"])
    return False


def _redelivered(payload: bytes) -> bytes:
    """The message with the flag that kombu sets when it restores one."""
    with suppress(ValueError, KeyError, TypeError):
        fields = json.loads(payload)
        fields["properties"]["delivery_info"]["redelivered"] = True
        return json.dumps(fields).encode()
    return payload
