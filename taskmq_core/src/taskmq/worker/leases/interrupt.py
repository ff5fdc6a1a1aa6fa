"""Settle a job that is interrupted because its worker is exiting."""

from __future__ import annotations

from taskmq.envelope import load
from taskmq.errors import MessageError
from taskmq.model.limits import concurrency_gate
from taskmq.transport import Defer, Delivery, Nack, Settlement

__all__ = ["has_concurrency_key", "interrupted_settlement"]


def has_concurrency_key(delivery: Delivery) -> bool:
    """Whether settling the job lets another one with its key start."""
    try:
        return concurrency_gate(load(delivery.envelope).limits) is not None
    except MessageError:
        return False


def interrupted_settlement(delivery: Delivery) -> Settlement:
    """Make the job visible again immediately.

    The job is not at fault, so neither an attempt nor a delivery is counted, however many
    deployments interrupt it. An at-most-once job is nacked instead, so it does not run again.
    """
    try:
        at_most_once = load(delivery.envelope).ack == "on_receipt"
    except MessageError:
        at_most_once = False
    if at_most_once:
        return Nack(delivery, detail="the worker stopped while it ran")
    return Defer(delivery, 0.0)
