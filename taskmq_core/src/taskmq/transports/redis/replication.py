"""Make a submit wait until the primary's replicas have it. See ADR 70.

``WAIT`` covers only the writes of its own connection, so it is sent behind the write, in the same
round trip. So is the occasional ``INFO`` that counts the replicas.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Generator, Sequence
from typing import Any, Protocol

import redis

from taskmq.base.deadlines import left
from taskmq.base.warn_once import warn_once

from .demotion import FollowsPrimary
from .errors import ReplicationError, SupersededError, is_temporary
from .replicas import MAX_LAG, Replicas, is_read_only, replicas_of
from .sentinels import Sentinels

__all__ = ["DeferredWait", "Peer", "ReplicaWait"]

Command = tuple[bytes | str, ...]
Steps = Generator[list[Command], Sequence[Any], None]
"""Yields the commands of each round trip, and gets their replies, with errors as values."""

INFO = ("INFO", "replication")
WAIT_SHARE = 0.7
"""The share of a call's remaining time that one ``WAIT`` may take."""
MIN_LAG = 0.5
"""Seconds without a confirmation before a replica is left out, however short the timeout is."""
POLL_INTERVAL = 0.1
REFUSED_INFO_INTERVAL = 60.0
MARKER_TTL = "60"

log = logging.getLogger("taskmq.redis")


class Peer(Protocol):
    """A connection, blocking or not."""

    replicas: Replicas | None
    """``None`` until they have been counted over the current socket."""
    sentinels: Sentinels | None

    @property
    def endpoint(self) -> str: ...

    def reply_timeout(self) -> float: ...

    def is_being_replaced(self) -> bool: ...


class ReplicaWait:
    """How one store's submits wait. Its methods raise the driver's errors.

    ``min_replicas`` is ``None`` to wait for the replicas that the primary has.
    ``marker`` is a key to write before each ``WAIT``. A repeat or a duplicate writes nothing
    itself, so ``WAIT`` would return although the replicas lack the first write.
    """

    def __init__(self, min_replicas: int | None, timeout: float, marker: str | None) -> None:
        self.min_replicas, self.timeout, self.marker = min_replicas, timeout, marker
        self._marking: list[Command] = [("SET", marker, "", "EX", MARKER_TTL)] if marker else []

    @classmethod
    def unless_off(
        cls, min_replicas: int | None, timeout: float, marker: str | None
    ) -> ReplicaWait | None:
        return None if min_replicas == 0 else cls(min_replicas, timeout, marker)

    def require(self, connection: FollowsPrimary) -> None:
        """Before `send`, wait until ``min_replicas`` are connected, so that a refused submit
        stores nothing."""
        if not (count := self.min_replicas):
            return
        deadline = time.monotonic() + left(self.timeout)
        online = connection.replicas.online if connection.replicas else 0
        while online is not None and online < count:
            online = self.count(connection).online
            if online is not None and online < count:
                if deadline - time.monotonic() < 2 * POLL_INTERVAL:
                    raise ReplicationError(
                        f"has {online} of the {count} replicas that min_replicas requires"
                    )
                time.sleep(POLL_INTERVAL)
            connection.begin_use()  # it follows a failover

    def count(self, connection: FollowsPrimary) -> Replicas:
        """Count the replicas now, in a round trip of its own."""
        connection.send_commands([INFO])
        return self._count(connection, *_read(connection, 1))

    def send(self, connection: FollowsPrimary, commands: Sequence[Command]) -> list[Any]:
        """Send commands, and return their replies once the replicas have confirmed them.

        After `SupersededError`, repeat them on the new primary.
        """
        steps = self.steps(connection)
        extra = next(steps)
        if commands or extra:
            connection.send_commands([*commands, *extra])
        replies = _read(connection, len(commands))
        try:
            answers = _read(connection, len(extra)) if extra else ()
            for reply in replies:
                if isinstance(reply, redis.ResponseError):
                    raise reply
            while extra := steps.send(answers):
                connection.send_commands(extra)
                answers = _read(connection, len(extra))
        except ReplicationError:
            raise
        except redis.ConnectionError as error:
            raise SupersededError(f"was lost before it had confirmed the job ({error})") from error
        return replies

    def confirm(self, connection: FollowsPrimary, primary: Replicas) -> None:
        """Wait for the earlier writes of any connection to this primary."""
        self.send(connection, ())
        if connection.replicas is not primary:
            raise SupersededError("was replaced before its replicas had confirmed the jobs")

    def is_needless(self, peer: Peer) -> bool:
        """Whether `steps` would send nothing now. Most servers have no replica."""
        replicas = peer.replicas
        if replicas is None or replicas.expected or self.min_replicas:
            return False
        return time.monotonic() < replicas.count_at

    def needed(self, replicas: Replicas | None) -> int:
        """How many replicas have to confirm a submit."""
        if self.min_replicas:
            return self.min_replicas
        return 0 if replicas is None or replicas.refuses_wait else replicas.expected

    def steps(self, peer: Peer) -> Steps:
        """The first commands follow the write, and may be none. Then none mean that it is safe."""
        asked, confirmed, began = self._to_await(peer), 0, time.monotonic()
        counts = peer.replicas is None or began >= peer.replicas.count_at
        waits = asked > 0
        while True:
            replies = yield [INFO] * counts + (self._wait(peer, asked) if waits else [])
            if counts:
                self._count(peer, replies[0])
            if waits:
                confirmed = self._confirmed(peer, replies[-1])
            needed = self._to_await(peer)
            counts, waits = peer.replicas is None, needed > max(asked, confirmed)
            asked = max(asked, needed) if waits else asked
            if not counts and not waits:
                break
        if peer.replicas is not None and confirmed < needed:
            yield from self._leave_out(peer, peer.replicas, confirmed, began)
        elif peer.replicas is not None and needed:
            peer.replicas.unconfirmed_since = None
        yield []

    def _to_await(self, peer: Peer) -> int:
        return self.needed(peer.replicas)

    def _wait(self, peer: Peer, count: int) -> list[Command]:
        seconds = WAIT_SHARE * min(peer.reply_timeout(), self.timeout)
        seconds = seconds if self.min_replicas else min(seconds, MAX_LAG)
        return [*self._marking, ("WAIT", str(count), str(max(1, int(seconds * 1000))))]

    def _count(self, peer: Peer, reply: object) -> Replicas:
        info = reply if isinstance(reply, bytes) else b""
        if is_read_only(info) or (isinstance(reply, Exception) and is_temporary(reply)):
            raise SupersededError("is not a working primary; the job may have been stored")
        replicas = peer.replicas = replicas_of(peer.endpoint, info)
        if not info:
            replicas.count_at = time.monotonic() + REFUSED_INFO_INTERVAL
            if self.min_replicas is None:
                _warn_of_refusal(peer, "INFO", reply)
            return replicas
        replicas.count(info)
        if peer.sentinels is not None and self.min_replicas is None:
            # A process that is new or was idle may never have seen the replica being promoted.
            replicas.highest = max(replicas.highest, known := peer.sentinels.replica_count)
            if replicas.expected < known and peer.is_being_replaced():
                replicas.expected = known
        replicas.schedule_count()
        return replicas

    def _confirmed(self, peer: Peer, reply: object) -> int:
        if isinstance(reply, int):
            return reply
        if "replica" in str(reply) or (isinstance(reply, Exception) and is_temporary(reply)):
            raise SupersededError(f"did not wait for its replicas ({reply})")
        if self.min_replicas:
            raise redis.ResponseError(
                f"min_replicas needs the command WAIT, which was refused: {reply}"
            )
        if peer.replicas is not None:
            peer.replicas.refuses_wait = True
        _warn_of_refusal(peer, "WAIT", reply)
        return 0

    def _leave_out(self, peer: Peer, replicas: Replicas, confirmed: int, began: float) -> Steps:
        """Go on without the replicas that have not confirmed, if that is safe and allowed."""
        needed, replicas.count_at = self.needed(replicas), 0.0
        if peer.is_being_replaced():
            raise SupersededError("is being replaced, and its replicas have not confirmed the job")
        since = replicas.unconfirmed_since = replicas.unconfirmed_since or began
        if self.min_replicas or time.monotonic() - since < MIN_LAG:
            raise ReplicationError(
                f"has stored the job, but only {confirmed} of {needed} replicas confirmed it in "
                "time; see the option min_replicas"
            )
        (info,) = yield [INFO]
        if self._count(peer, info) is not replicas:
            raise SupersededError("was replaced before its replicas had confirmed the job")
        if replicas.expected > confirmed:
            log.warning(
                "Redis at %s: only %d of %d replicas confirmed a job in time. Submits do not wait "
                "for the others until they recover",
                *(peer.endpoint, confirmed, needed),
            )
        replicas.leave_out(confirmed, info if isinstance(info, bytes) else b"")


class DeferredWait(ReplicaWait):
    """Only notes the primary that a write has reached. The caller has to `ReplicaWait.confirm` it,
    which it can do for many writes at once."""

    def __init__(self, wait: ReplicaWait) -> None:
        super().__init__(wait.min_replicas, wait.timeout, wait.marker)
        self.primary: Replicas | None = None
        """``None`` if there are no replicas to wait for."""

    def send(self, connection: FollowsPrimary, commands: Sequence[Command]) -> list[Any]:
        replies = super().send(connection, commands)
        self.primary = connection.replicas if self.needed(connection.replicas) else None
        return replies

    def _to_await(self, peer: Peer) -> int:
        return 0


def _read(connection: FollowsPrimary, count: int) -> list[Any]:
    replies = []
    for _ in range(count):
        try:
            replies.append(connection.read_reply())
        except redis.ResponseError as error:
            replies.append(error)
    return replies


def _warn_of_refusal(peer: Peer, command: str, reply: object) -> None:
    warn_once(
        "replica wait",
        peer.endpoint,
        f"Redis at {peer.endpoint} refuses {command} ({reply}), so submits do not wait for "
        f"replicas, and a failover can lose jobs. Allow {command}, or set min_replicas=0",
    )
