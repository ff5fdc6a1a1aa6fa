"""Which jobs must keep their leases when their worker exits."""

from __future__ import annotations

from taskmq.errors import MessageError
from taskmq.jobs.envelope import load
from taskmq.jobs.limits import concurrency_gate
from taskmq.transport import Delivery

__all__ = ["has_concurrency_key"]


def has_concurrency_key(delivery: Delivery) -> bool:
    """Whether settling the job lets another one with its key start."""
    try:
        return concurrency_gate(load(delivery.envelope).limits) is not None
    except MessageError:
        return False
