"""Liveness and readiness of a beat, from what its loop has recorded."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager

from kombu.exceptions import OperationalError

from celery._bridge.control.health import MAX_STORE_CALL, STARTING, STORE_TIMEOUT, Health

__all__ = ("BrokerCalls", "beat_health")

FAILURE_MEMORY = 60.0
"""Seconds for which a failed send counts, because the next one may be a day later."""


class BrokerCalls:
    """Records a scheduler's calls to the broker. Any thread may read it. Times are monotonic."""

    def __init__(self) -> None:
        self.started_at: float | None = None
        """When the current call, or its latest attempt, began."""
        self.ended_at = 0.0
        self.failed_at: float | None = None

    @contextmanager
    def call(self) -> Iterator[None]:
        self.started_at = time.monotonic()
        try:
            yield
        except (OperationalError, OSError):
            self.failed_at = time.monotonic()
            raise
        else:
            self.failed_at = None
        finally:
            self.ended_at, self.started_at = time.monotonic(), None

    def retrying(self) -> None:
        """An attempt of the current call has failed."""
        self.started_at = self.failed_at = time.monotonic()


def beat_health(
    *, busy_since: float | None, has_ticked: bool, calls: BrokerCalls, stuck_after: float
) -> Health:
    """``busy_since`` is when the current tick began. Waiting for the broker is not a hang."""
    now, call_since, failed_at = time.monotonic(), calls.started_at, calls.failed_at
    if call_since is not None and now - call_since > MAX_STORE_CALL:
        status = f"stuck: in a call to the broker for {now - call_since:.0f} s"
        return Health(live=False, ready=False, status=status)
    if call_since is None and busy_since is not None:
        seconds = now - max(busy_since, calls.ended_at)
        if seconds > stuck_after:
            return Health(live=False, ready=False, status=f"stuck: in a tick for {seconds:.0f} s")
    is_blocked = call_since is not None and now - call_since > STORE_TIMEOUT
    if is_blocked or (failed_at is not None and now - failed_at < FAILURE_MEMORY):
        return Health(live=True, ready=False, status="the broker is unavailable")
    return Health(live=True, ready=True, status="scheduling") if has_ticked else STARTING
