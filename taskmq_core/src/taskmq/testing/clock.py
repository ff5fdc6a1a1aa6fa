"""A fake clock that advances only when a test moves it."""

from __future__ import annotations

import datetime
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

from taskmq.base.clock import Clock, SystemClock
from taskmq.base.durations import Duration
from taskmq.base.units import to_seconds

__all__ = ["FakeClock", "fake_clock_of", "freeze_time"]

START = 1_700_000_000.0


class FakeClock:
    """A `taskmq.base.clock.Clock` that the test controls. Thread-safe.

    ``advance`` moves the wall clock and the monotonic clock together. ``set`` moves only the wall
    clock, as an administrator or NTP does, and may move it backwards.

    >>> clock = FakeClock()
    >>> before = clock.now()
    >>> clock.advance(1.5)
    >>> clock.now() - before
    1.5
    """

    def __init__(self, at: float = START) -> None:
        self._lock = threading.Lock()
        self._now = at
        self._monotonic = 0.0

    def now(self) -> float:
        """The wall-clock time in epoch seconds."""
        with self._lock:
            return self._now

    def monotonic(self) -> float:
        """Seconds advanced since the clock was created."""
        with self._lock:
            return self._monotonic

    def advance(self, seconds: Duration) -> None:
        """Advance both clocks. Raises ``ValueError`` if ``seconds`` is negative."""
        seconds = to_seconds("seconds", seconds)
        if seconds < 0:
            raise ValueError(
                f"cannot advance by a negative time ({seconds:g} s); set() moves the wall clock"
            )
        with self._lock:
            self._now += seconds
            self._monotonic += seconds

    def set(self, at: float) -> None:
        """Set the wall clock to ``at`` epoch seconds, forwards or backwards."""
        with self._lock:
            self._now = at


@contextmanager
def freeze_time(at: float | str | datetime.datetime | None = None) -> Iterator[FakeClock]:
    """Stop the clock of every app in this process, at ``at`` (default: now), and yield it.

    ``at`` is epoch seconds, ISO 8601 text or a datetime; a time without a zone is UTC. Memory and
    SQLite stores follow the clock. Redis and PostgreSQL keep the server's time: use `isolated`.

    >>> with freeze_time() as clock, worker_for(app) as w:
    ...     remind.submit("milk", eta=3600)
    ...     clock.advance(3600)
    ...     w.run_until_idle()
    """
    if isinstance(at, str):
        at = datetime.datetime.fromisoformat(at.replace("Z", "+00:00"))
    if isinstance(at, datetime.datetime):
        at = at.replace(tzinfo=at.tzinfo or datetime.timezone.utc).timestamp()
    clock = FakeClock(time.time() if at is None else float(at))
    with mock.patch.multiple(SystemClock, now=clock.now, monotonic=clock.monotonic):
        yield clock


def fake_clock_of(clock: Clock) -> FakeClock | None:
    """The `FakeClock` that drives ``clock``, directly or through `freeze_time`."""
    owner = getattr(clock.now, "__self__", None)
    return owner if isinstance(owner, FakeClock) else None
