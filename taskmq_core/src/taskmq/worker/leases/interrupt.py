"""Settle a job that is interrupted because its worker is exiting."""

from __future__ import annotations

from taskmq.envelope import load
from taskmq.errors import MessageError
from taskmq.execution.interruption import interrupted_settlement
from taskmq.model.limits import concurrency_gate
from taskmq.transport import Delivery

__all__ = ["has_concurrency_key", "interrupted_settlement"]


def has_concurrency_key(delivery: Delivery) -> bool:
    """Whether settling the job lets another one with its key start."""
    try:
        return concurrency_gate(load(delivery.envelope).limits) is not None
    except MessageError:
        return False
