"""Reschedule a job, and find its position in its queue."""

from __future__ import annotations

from taskmq.errors import ConfigError
from taskmq.model.deliveries import ON_HOLD
from taskmq.model.rescheduling import with_eta
from taskmq.transport import MAX_POSITION

from .server import Server
from .wire import Arguments, raw_bytes

__all__ = ["PROMOTED_AT_ONCE", "celery_message_error", "position", "reschedule"]

PROMOTED_AT_ONCE = 1000
"""The due jobs that one request makes ready, so that it does not block the server for long."""


def reschedule(server: Server, job_id: str, eta: float, now: float | None) -> bool:
    """See `taskmq.transport.Rescheduling`."""
    old = server.ask("HGET", "envelopes", job_id) or b""
    envelopes: Arguments = {"old": raw_bytes(old), "new": raw_bytes(with_eta(old, eta))}
    arguments: Arguments = {"now": now, "id": job_id, "eta": eta, "on_hold": ON_HOLD}
    answer = server.run("reschedule", {**arguments, **envelopes})
    if answer < 0:
        raise celery_message_error(job_id)
    return bool(answer)


def celery_message_error(job_id: str) -> ConfigError:
    """A message carries its own ETA, and may go back to its list for a Celery worker to take."""
    return ConfigError(
        f"job {job_id} is queued as a Celery message, which cannot be rescheduled: revoke it and "
        "send it again"
    )


def position(server: Server, job_id: str, now: float | None) -> int | None:
    """See `taskmq.transport.QueuePositions`."""
    arguments: Arguments = {"now": now, "id": job_id, "limit": PROMOTED_AT_ONCE}
    for _ in range(0, MAX_POSITION, PROMOTED_AT_ONCE):
        ahead, promoted = server.run("position", arguments)
        if promoted < PROMOTED_AT_ONCE:
            break
    return None if ahead is None else min(int(ahead), MAX_POSITION)
