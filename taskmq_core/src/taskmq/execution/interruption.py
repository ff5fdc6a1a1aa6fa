"""Settle a job that its worker interrupts, at a shutdown or after a lost lease.

A pool sets ``TaskContext.is_interrupted`` and then raises an exception in the task. However the
task then ends, its job has neither failed nor succeeded.
"""

from __future__ import annotations

from taskmq.jobs.envelope import try_load
from taskmq.transport import Defer, Delivery, Nack, Settlement

__all__ = ["UNWIND_GRACE", "interrupted_settlement", "is_at_most_once"]

UNWIND_GRACE = 3.0
"""Seconds that an interrupted task has for its ``finally`` blocks."""


def is_at_most_once(envelope: bytes) -> bool:
    """Whether an interrupted job must not run again (``ack="on_receipt"``)."""
    loaded = try_load(envelope)
    return loaded is not None and loaded.ack == "on_receipt"


def interrupted_settlement(delivery: Delivery) -> Settlement:
    """Make the job visible again immediately.

    The job is not at fault, so neither an attempt nor a delivery is counted, however many
    deployments interrupt it. An at-most-once job is nacked instead, so it does not run again.
    """
    if is_at_most_once(delivery.envelope):
        return Nack(delivery, detail="the worker stopped while it ran")
    return Defer(delivery, 0.0)
