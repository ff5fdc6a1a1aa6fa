"""Let one idle worker listen for jobs while the others stand by (ADR 42).

Workers with the same queues form a group. The holder of the group's lock listens. When it takes a
job, or has no room for one, it deletes the lock and pushes a token, which unblocks the worker that
has waited longest in ``BLPOP``. That worker takes the lock, subscribes, and checks the queues.

Tokens are only hints. The lock expires unless it is renewed, and each ``BLPOP`` times out and is
followed by an attempt to take it. So a worker that is killed or frozen is replaced within seconds.
"""

from __future__ import annotations

import hashlib
import math
import random
import secrets
import time
from collections.abc import Sequence
from typing import NamedTuple

from .server import Server

__all__ = ["Command", "StoreKeys", "WatchLock"]

Command = tuple[str, ...]

MIN_GROUP = 3
"""In a smaller group, passing the lock on costs more than waking every worker."""
LOCK_TTL, RENEW_INTERVAL = 2.0, 1.0
MIN_BLOCK, MAX_BLOCK, BLOCK_PER_WORKER = 1.0, 10.0, 0.5
"""Seconds in one ``BLPOP``. They grow with the group, so that some worker tries the lock about
twice a second."""
TOKEN_TTL = 3600
LONG_ABSENCE = 60.0
"""Seconds after which a worker tries the lock before it blocks, as the token may have expired."""
SUSPENSION = 30.0
"""Seconds for which a worker listens without the lock after an error."""
POLLS_PER_BLOCK, WORKERS_PER_POLL_SECOND = 6, 12
"""A ``BLPOP`` lasts this many polling intervals, and a group needs this many workers for each
second of the interval. An idle worker then sends less than one command per interval."""


class StoreKeys(NamedTuple):
    """The sorted sets that show whether some queues have stored jobs."""

    ready: Sequence[str]
    deadlines: Sequence[str]
    """Their scores are the times at which jobs become ready."""

    @classmethod
    def of(cls, server: Server, queues: Sequence[str], *, uses_lua: bool) -> StoreKeys:
        prefix = server.name("" if uses_lua else "tx:")
        return cls(
            [f"{prefix}ready:{queue}" for queue in queues],
            [f"{prefix}{index}:{queue}" for queue in queues for index in ("delayed", "leased")],
        )


class WatchLock:
    """One worker's view of its group's lock, and the commands that change the lock.

    ``subjects`` are the lists and channels that the worker listens to.
    """

    def __init__(
        self, server: Server, subjects: Sequence[str], poll_interval: float | None
    ) -> None:
        group = hashlib.sha256("\n".join(sorted(subjects)).encode()).hexdigest()[:16]
        self.channel = server.name(f"watchers:{group}")
        """Every worker of the group subscribes to it, and publishes to it when it joins."""
        self.key, self.tokens = server.name(f"watcher:{group}"), server.name(f"handover:{group}")
        self.owner = secrets.token_hex(8)
        self.is_held = False
        self.size = 0
        """The number of workers in the group; 0 until this one has joined."""
        self._poll_interval = poll_interval or 0.0
        self._min_size = max(MIN_GROUP, WORKERS_PER_POLL_SECOND * self._poll_interval)
        self._sent_at = self._suspended_until = -math.inf

    @property
    def is_in_use(self) -> bool:
        """If not, this worker listens whenever it is idle."""
        return self.size >= self._min_size

    @property
    def is_on_standby(self) -> bool:
        """Whether another worker watches the queues for this one."""
        return self.is_in_use and not self.is_held

    @property
    def may_join(self) -> bool:
        return not self.size and time.monotonic() >= self._suspended_until

    @property
    def age(self) -> float:
        """Seconds since the lock was last requested or renewed."""
        return time.monotonic() - self._sent_at

    def suspend(self, *, forever: bool) -> None:
        """Leave the group. A lock that was held expires."""
        self.size, self.is_held, self._sent_at = 0, False, -math.inf
        self._suspended_until = math.inf if forever else time.monotonic() + SUSPENSION

    def block_seconds(self) -> float:
        """How long to wait for a token; 0 if the lock has to be tried at once."""
        seconds = min(MAX_BLOCK, max(MIN_BLOCK, BLOCK_PER_WORKER * self.size))
        seconds = max(seconds * random.uniform(0.5, 1), POLLS_PER_BLOCK * self._poll_interval)
        return 0.0 if self.age > LONG_ABSENCE else seconds

    def join(self) -> list[Command]:
        """The message is empty if this worker has been in the group before."""
        is_new = self._suspended_until == -math.inf
        return [
            ("SUBSCRIBE", self.channel),
            ("PUBLISH", self.channel, self.owner if is_new else ""),
        ]

    def acquire(self, seconds: float) -> list[Command]:
        take = ("SET", self.key, self.owner, "NX", "PX", f"{LOCK_TTL * 1000:.0f}")
        if seconds:
            return [("BLPOP", self.tokens, f"{seconds:.3f}"), take]
        # A spare token does no harm, and shows whether the server would refuse a handover.
        return [*self._push_token(), take]

    def renew(self) -> list[Command]:
        return [("PEXPIRE", self.key, f"{LOCK_TTL * 1000:.0f}")]

    def release(self) -> list[Command]:
        """Give up the lock. Empty if it is not held. See also watch_lock.lua."""
        was_held, self.is_held = self.is_held and self.age < LOCK_TTL, False
        return [("DEL", self.key), *self._push_token()] if was_held else []

    def script_argument(self) -> tuple[str, str, str, int] | None:
        """What watch_lock.lua needs to release the lock, if it is held."""
        return (self.key, self.tokens, self.owner, TOKEN_TTL) if self.is_held else None

    def _push_token(self) -> list[Command]:
        return [("LPUSH", self.tokens, ""), ("EXPIRE", self.tokens, str(TOKEN_TTL))]

    def record_attempt(self, *, is_held: bool) -> None:
        """Record the outcome of `acquire`."""
        self._sent_at, self.is_held = time.monotonic(), is_held

    def record_renewal(self, *, is_held: bool) -> None:
        """Record the outcome of `renew`. Another thread may have released the lock meanwhile."""
        self._sent_at = time.monotonic()
        if not is_held:
            self.is_held = False
