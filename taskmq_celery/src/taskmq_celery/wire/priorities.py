"""Priorities on a Redis broker: grouped into steps, and the lowest number runs first."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskmq_celery.celery_app import CeleryApp

from .mode import broker_of

__all__ = ["engine_priority", "priority_step", "priority_steps"]

MAX_PRIORITY = 9
DEFAULT_STEPS = (0, 3, 6, 9)


def priority_steps(conf: Any) -> tuple[int, ...]:
    """The priorities that have a list of their own, the most urgent first."""
    return tuple((conf.broker_transport_options or {}).get("priority_steps", DEFAULT_STEPS))


def priority_step(steps: Sequence[int], priority: Any) -> int:
    """The step that a message's priority falls into."""
    clamped = min(MAX_PRIORITY, max(0, int(priority or 0)))
    return max((step for step in steps if step <= clamped), default=steps[-1])


def engine_priority(app: CeleryApp, priority: Any) -> Any:
    """The priority for a native job, so that it is ordered consistently with the broker's
    messages."""
    if not priority:
        return priority
    if broker_of(app.conf).reverses_priorities:
        return -priority_step(priority_steps(app.conf), priority)
    return priority
