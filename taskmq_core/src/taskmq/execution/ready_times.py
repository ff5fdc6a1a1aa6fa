"""Apply an ``eta`` and an ``expires`` that count from when a job's dependencies have finished.

The store knows only instants, so the worker applies them (``Config.times_from_ready``).
"""

from __future__ import annotations

from taskmq.jobs.envelope import Envelope
from taskmq.jobs.options import FROM_READY
from taskmq.transport import Defer, Delivery, Expire, Transport

__all__ = ["before_first_run"]


def before_first_run(
    delivery: Delivery, envelope: Envelope, store: Transport | None, now: float
) -> Defer | Expire | None:
    """The settlement of a job that is too early or too late. Without a store, the job counts as
    having become ready now. Raises `TransportError`."""
    delay, expires = (_seconds(envelope, name) for name in ("eta", "expires"))
    delay = max(0.0, delay or 0.0)
    # The wait counts as a delivery, which tells the next one apart.
    earlier = delivery.deliveries - delivery.reclaims - 1
    if delivery.attempt > 1 or earlier > (1 if delay else 0):
        return None
    record = None if store is None else store.get([delivery.job_id])[0]
    visible_at = now if record is None else record.visible_at
    ready_at = visible_at - delay if earlier else visible_at
    if expires is not None and now >= ready_at + expires:
        return Expire(delivery)
    if delay and not earlier and now < ready_at + delay:
        return Defer(delivery, ready_at + delay - now, suspends=True)
    return None


def _seconds(envelope: Envelope, name: str) -> float | None:
    value = envelope.headers.get(FROM_READY[name])
    return value if isinstance(value, int | float) else None
