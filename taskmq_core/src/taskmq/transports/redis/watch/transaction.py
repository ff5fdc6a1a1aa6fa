"""Read, decide and write atomically without scripts.

A transaction takes a short lock, watches the lock's key, reads, and commits with ``MULTI``. The
lock only makes clients take turns. ``WATCH`` provides the safety: if the lock has expired or has
changed hands, ``EXEC`` writes nothing and the transaction starts again.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from taskmq.base.clock import Clock
from taskmq.base.deadlines import left
from taskmq.errors import StoreFull, TransportUnavailable
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.errors import FAILURES, NotPrimaryError
from taskmq.transports.redis.replication import ReplicaWait
from taskmq.transports.redis.server import WATCH_SCHEMA, Server

from .keys import Keys

__all__ = ["Command", "Database", "Transaction", "chunked"]

T = TypeVar("T")
Command = tuple[bytes | str, ...]

LOCK_TTL = 0.5
"""Seconds for which a client that dies in a transaction delays the others."""
LOCK_TTL_PER_JOB = 0.0002
MAX_LOCK_TTL = 30.0
LOCKED_ATTEMPTS = 6
"""Each attempt that outlasts its lock makes the next lock four times as long."""
UNLOCKED_ATTEMPTS = 3
LOCK_WAIT = 0.2
"""Seconds between checks for a lock that has expired. A release wakes the next waiter at once."""
MAX_WATCHED = 500
"""Redis takes quadratic time to watch many keys."""
MAX_ARGUMENTS = 10_000
MARKER = "this namespace is used without Lua (lua=off)"


class ConflictError(Exception):
    """Another client has changed a watched key. Nothing was written."""


class LockTimeoutError(Exception):
    """The lock did not become free in time. Nothing was written."""


def chunked(name: str, key: str | None, values: Sequence[bytes | str]) -> list[Command]:
    """Commands that together carry ``values``; pairs stay together."""
    head = (name,) if key is None else (name, key)
    starts = range(0, len(values), MAX_ARGUMENTS)
    return [(*head, *values[start : start + MAX_ARGUMENTS]) for start in starts]


class Transaction:
    """One attempt. Reads go to the server at once; writes are collected for `commit`."""

    def __init__(self, connection: DeadlineConnection, keys: Keys, lock: str | None) -> None:
        self.keys = keys
        self.now = 0.0
        self.server_microseconds = 0
        self.replies: list[Any] = []
        """The replies to the reads that were sent together with the request for the lock."""
        self.writes: list[Command] = []
        self.is_open = True
        self.has_cascade = False
        self._connection = connection
        self._lock = lock
        self._lock_ms = ""
        self._excludes_producers = False

    def read(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands in one round trip."""
        return self._connection.pipeline(commands) if commands else []

    def begin(self, reads: Sequence[Command], ttl: float, patience: float) -> bytes | None:
        """Take the lock, if any, and send the first reads. Returns the namespace's version."""
        keys, lock = self.keys, self._lock
        common = [("HGET", keys.meta, "version"), ("TIME",), *reads]
        if lock is None:
            replies = self.read([("WATCH", keys.bulk), ("GET", keys.bulk), *common])
            if replies[1] is not None:
                self.read([("UNWATCH",)])
                raise ConflictError
        else:
            self._lock_ms = str(int(ttl * 1000))
            replies = self._acquire(lock, common, patience)
        version, (seconds, microseconds), *self.replies = replies[-len(common) :]
        self.server_microseconds = int(seconds) * 1_000_000 + int(microseconds)
        self.now = self.server_microseconds / 1_000_000
        return version if isinstance(version, bytes) else None

    def _acquire(self, lock: str, reads: list[Command], patience: float) -> list[Any]:
        token = os.urandom(8).hex().encode()
        take: list[Command] = [("SET", lock, token, "NX", "PX", self._lock_ms)]
        take += [("WATCH", lock), ("GET", lock), *reads]
        deadline = time.monotonic() + patience
        replies = self.read(take)
        while replies[-len(reads) - 1] != token:
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                raise LockTimeoutError(f"other clients held {lock} for {patience:.1f} s")
            # The server runs the rest of this pipeline as soon as BLPOP returns, so waiters get
            # the lock in the order of their arrival.
            wait = f"{max(0.01, min(LOCK_WAIT, remaining / 2)):.3f}"
            replies = self.read([("UNWATCH",), ("BLPOP", f"{lock}:free", wait), *take])
        return replies

    def guard(self, keys: Sequence[str]) -> list[Command]:
        """Commands to send before reading keys that a producer without the lock may create."""
        if not keys or self._excludes_producers:
            return []
        if len(keys) <= MAX_WATCHED or self._lock is None:
            return [("WATCH", *keys)]
        self._excludes_producers = True
        return [("SET", self.keys.bulk, "1", "PX", self._lock_ms), ("WATCH", self.keys.bulk)]

    def commit(
        self, then_read: Sequence[Command] = (), wait: ReplicaWait | None = None
    ) -> list[Any]:
        """Apply the writes and release the lock. Returns the replies to ``then_read``, which see
        the writes. Raises `ConflictError`."""
        self.is_open = False
        release: list[Command] = [("DEL", self.keys.bulk)] if self._excludes_producers else []
        if self._lock is not None:
            free = f"{self._lock}:free"
            release += [("DEL", self._lock, free), ("LPUSH", free, "1"), ("PEXPIRE", free, "1000")]
        commands = [("MULTI",), *self.writes, *then_read, *release, ("EXEC",)]
        results = (wait.send(self._connection, commands) if wait else self.read(commands))[-1]
        if results is None:
            raise ConflictError
        for result in results:
            if isinstance(result, Exception):
                raise result
        return list(results[len(self.writes) : len(self.writes) + len(then_read)])

    def rollback(self) -> None:
        """Release the lock without writing. Raises `ConflictError` if the reads were stale."""
        self.writes.clear()
        self.commit()


@dataclass
class _LastAttempt:
    """The bytes of a transaction's writes, and its lock if a full server has refused them."""

    lock: str | None = None
    size: int = 0


class Database:
    """Runs transactions and reads on one namespace. Raises `TransportError`."""

    def __init__(self, server: Server, clock: Clock | None) -> None:
        self.server = server
        self.keys = Keys(server.prefix)
        self.has_cascade = False
        """Whether a transaction has left work for `cascades.finish`."""
        self._clock = clock

    def read(self, commands: Sequence[Command]) -> list[Any]:
        """Send read-only commands in one round trip."""
        every = [("HGET", self.keys.meta, "version"), *commands]
        version, *replies = self.server.session(lambda connection: connection.pipeline(every))
        self.server.check_version(version)
        return replies

    def snapshot(self, commands: Sequence[Command]) -> list[Any]:
        """`read` atomically. A full server refuses that, but then it changes little."""
        try:
            return list(self.read([("MULTI",), *commands, ("EXEC",)])[-1])
        except StoreFull:
            return self.read(commands)

    def now(self) -> float:
        return self.server.time() if self._clock is None else self._clock.now()

    def transact(
        self,
        step: Callable[[Transaction], T],
        reads: Sequence[Command] = (),
        *,
        lock: str = "jobs",
        size: int = 0,
        try_unlocked: bool = False,
        wait: ReplicaWait | None = None,
    ) -> T:
        """Run ``step`` until it commits. ``size`` estimates how many jobs it changes.

        With ``try_unlocked``, the first attempts take no lock: ``reads`` must watch what they read.
        """
        ttl = LOCK_TTL + size * LOCK_TTL_PER_JOB
        unlocked = range(UNLOCKED_ATTEMPTS if try_unlocked else 0)
        attempts: list[tuple[str | None, float]] = [(None, 0.0) for _ in unlocked]
        key = self.keys.lock(lock)
        attempts += [(key, min(ttl * 4**n, max(ttl, MAX_LOCK_TTL))) for n in range(LOCKED_ATTEMPTS)]
        last = _LastAttempt()

        def commit_after(transaction: Transaction) -> T:
            result = step(transaction)
            if transaction.is_open:
                transaction.commit(wait=wait)
            return result

        def run(connection: DeadlineConnection) -> T:
            if wait is not None:
                wait.require(connection)
            for lock_key, lock_ttl in attempts:
                try:
                    return self._attempt(connection, commit_after, reads, lock_key, lock_ttl, last)
                except ConflictError:
                    continue
                except LockTimeoutError as error:
                    raise TransportUnavailable(
                        f"{self.server.where} is busy: {error}; nothing was written"
                    ) from None
            raise TransportUnavailable(
                f"{self.server.where}: other clients interrupted a transaction {len(attempts)} "
                "times; nothing was written"
            )

        try:
            result = self._session(run, last)
        except StoreFull as failure:
            return self.server.retry_with_room(
                failure, lambda: self._session(run, last), lambda: last.size
            )
        if last.size:
            self.server.note_sent(last.size)
        return result

    def _session(self, run: Callable[[DeadlineConnection], T], last: _LastAttempt) -> T:
        """Run a transaction. If a full server refuses its commit, release its lock."""
        try:
            try:
                return self.server.session(run)
            except TransportUnavailable as error:
                if not isinstance(error.__cause__, NotPrimaryError):
                    raise
                return self.server.session(run)  # a replica has refused its commit
        except StoreFull:
            lock = last.lock
            last.lock = None
            if lock is not None:
                self.server.call("DEL", lock)  # a new holder would only start again
            raise

    def _attempt(
        self,
        connection: DeadlineConnection,
        step: Callable[[Transaction], T],
        reads: Sequence[Command],
        lock: str | None,
        ttl: float,
        last: _LastAttempt,
    ) -> T:
        transaction = Transaction(connection, self.keys, lock)
        version = transaction.begin(reads, ttl, left(self.server.timeout))
        if version is None:
            transaction.rollback()
            self._claim_namespace(connection)
            raise ConflictError
        if self._clock is not None:
            transaction.now = self._clock.now()
        try:
            self.server.check_version(version)
            result = step(transaction)
            if self.server.evicts_at is not None:
                last.size = sum(len(word) for each in transaction.writes for word in each)
        except FAILURES as error:
            if isinstance(self.server.translated(error), StoreFull):
                last.lock = lock
                last.size = sum(len(word) for each in transaction.writes for word in each)
            raise
        except Exception:
            if transaction.is_open:
                transaction.rollback()
            raise
        if transaction.has_cascade:
            self.has_cascade = True
        return result

    def _claim_namespace(self, connection: DeadlineConnection) -> None:
        """Mark an unused namespace. Clients that use scripts refuse its version; those that have
        already checked it fail on the keys of the wrong type."""
        meta, blocked = self.keys.meta, self.keys.of_scripts
        _, version, in_use = connection.pipeline(
            [("WATCH", meta, *blocked), ("HGET", meta, "version"), ("EXISTS", *blocked)]
        )
        if version is None and in_use and connection.request(("TYPE", blocked[1])) != b"string":
            raise self.server.other_mode()
        marks: list[Command] = [("SET", key, MARKER) for key in blocked]
        marks.append(("HSET", meta, "version", str(WATCH_SCHEMA), "seq", MARKER))
        connection.pipeline([("MULTI",), *(marks if version is None else ()), ("EXEC",)])
