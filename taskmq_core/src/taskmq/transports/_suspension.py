"""How stores mark suspended jobs: in ``settled_as``, which each reservation clears."""

from __future__ import annotations

from msgspec.structs import replace

from taskmq.transport import Defer, Settlement

__all__ = ["SUSPENDED", "WOKEN", "after_wake"]

SUSPENDED = "suspend"
"""The last delivery ended in a `Defer` with ``suspends``."""
WOKEN = "woken"
"""The job was woken while it runs, so a suspension of this delivery has no delay."""


def after_wake(settlement: Settlement) -> Settlement:
    """The settlement as it applies to a job that was woken while it ran."""
    if isinstance(settlement, Defer) and settlement.suspends:
        return replace(settlement, delay=0.0)
    return settlement
