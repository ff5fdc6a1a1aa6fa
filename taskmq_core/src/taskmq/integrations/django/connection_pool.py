"""A bounded pool of driver connections to one database, which async jobs borrow. See ADR 47."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from .session_state import Setting

__all__ = ["ConnectionPool", "Pooled"]

logger = logging.getLogger("taskmq.django")

STALLED_AFTER = 1.0
"""Once every borrowed connection has been out for this many seconds, one more is lent. Their jobs
may be waiting for the job that needs it."""
EXPIRY_GRACE = 10.0
"""Seconds past ``CONN_MAX_AGE`` for which a connection still serves jobs that follow each other."""
STALLED = (
    "all %d connections to database %r are in slow calls, or in transactions or cursors that are "
    "open across an await. Opening more; raise async_connections to have them sooner"
)
SLOW = "async jobs wait for the %d connections to database %r. Consider raising async_connections"


@dataclass(eq=False)
class Pooled:
    """An open connection. ``settings`` are the ``SET`` statements that its session has run."""

    driver: Any
    expires_at: float
    settings: list[Setting] = field(default_factory=list)
    idle_since: float = 0.0

    def close(self) -> None:
        with suppress(Exception):  # it may be broken, and each driver has its own errors
            self.driver.close()


class ConnectionPool:
    """Call `acquire`, then `take_idle` or connect, and at last `release`. Waiters go in order."""

    def __init__(self, alias: str, limit: int) -> None:
        self.limit = limit
        self.isolation_level: object = None
        """Django learns it only when it opens a connection."""
        self._alias = alias
        self._lock = threading.Lock()
        self._lent: dict[object, float] = {}
        """When each borrower got its place, oldest first."""
        self._waiting: deque[tuple[object, threading.Event]] = deque()
        self._idle: list[Pooled] = []
        self._warned: set[str] = set()

    def acquire(self, borrower: object) -> None:
        """Block until the borrower may have a connection."""
        granted = threading.Event()
        with self._lock:
            self._waiting.append((borrower, granted))
            self._grant()
        while not granted.wait(STALLED_AFTER):
            with self._lock:
                self._grant()
                self._warn(SLOW)

    def _grant(self) -> None:
        now = time.monotonic()
        while self._waiting:
            if len(self._lent) >= self.limit:
                if now - next(reversed(self._lent.values())) < STALLED_AFTER:
                    return
                self._warn(STALLED)
            borrower, granted = self._waiting.popleft()
            self._lent[borrower] = now
            granted.set()

    def _warn(self, message: str) -> None:
        if message not in self._warned:
            self._warned.add(message)
            logger.warning(message, self.limit, self._alias)

    def take_idle(self, settings: list[Setting]) -> Pooled | None:
        """An idle connection with these settings, or with none. If there is none, another is closed
        to make room for a new one."""
        self._close_expired(time.monotonic() - EXPIRY_GRACE)
        with self._lock:
            for wanted in (settings, []):
                for pooled in reversed(self._idle):
                    if pooled.settings == wanted:
                        self._idle.remove(pooled)
                        return pooled
            is_full = bool(self._idle) and len(self._lent) + len(self._idle) > self.limit
            surplus = self._idle.pop(0) if is_full else None
        if surplus is not None:
            surplus.close()
        return None

    def release(self, borrower: object, pooled: Pooled | None) -> None:
        """End a loan. ``pooled`` is its connection, if that can be used again."""
        with self._lock:
            del self._lent[borrower]
            if pooled is not None and len(self._idle) < self.limit:
                pooled.idle_since = time.monotonic()
                self._idle.append(pooled)
                pooled = None
            self._grant()
        if pooled is not None:
            pooled.close()

    def discard(self, settings: list[Setting]) -> None:
        """Close an idle connection with an ended job's settings. New jobs have none."""
        with self._lock:
            found = next((each for each in self._idle if each.settings == settings), None)
            self._idle = [each for each in self._idle if each is not found]
        if found is not None:
            found.close()

    def suspect_idle(self) -> None:
        """One connection has broken, so the others are checked before their next use."""
        with self._lock:
            for pooled in self._idle:
                pooled.idle_since = -math.inf

    def after_job(self) -> None:
        """Apply ``CONN_MAX_AGE``, unless other jobs are using the database."""
        if not self._lent:
            self._close_expired(time.monotonic())

    def close(self) -> None:
        """Close the idle connections."""
        self._close_expired(math.inf)

    def _close_expired(self, now: float) -> None:
        with self._lock:
            expired = [each for each in self._idle if each.expires_at <= now]
            self._idle = [each for each in self._idle if each.expires_at > now]
        for pooled in expired:
            pooled.close()
