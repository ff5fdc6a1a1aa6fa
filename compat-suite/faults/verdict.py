"""Decide whether the shim is worse than Celery in one cell."""

from __future__ import annotations

from typing import Any

from .conditions import Condition
from .observations import OBSERVATIONS, RAISED, Counts
from .workloads import Workload


def regressions(
    shim: Counts, celery: Counts, condition: Condition[Any], workload: Workload
) -> list[str]:
    """One phrase for each observation in which the shim is worse."""
    limits = {name: OBSERVATIONS[name].limit(celery.get(name, 0)) for name in workload.observations}
    if "stuck" in limits:
        # A task that is stuck is no worse than one that Celery lost.
        limits["stuck"] += max(0, celery.get("lost", 0) - shim.get("lost", 0))
    if condition.must_recover:
        limits |= dict.fromkeys(limits.keys() & {"lost", "stuck", "unanswered pings"}, 0)
    if condition.disconnects and "task_acks_late" not in workload.settings:
        # An accepted difference: with acks_late unset, delivery is at least once.
        limits.pop("repeated", None)
    if celery.get("lost") or celery.get("stuck"):
        # Running a task late is better than not running it.
        limits.pop("places late", None)
    if celery.get("hung calls"):
        # Celery's caller never made its later calls.
        limits.pop("failed calls", None)
    found = [
        f"{name} {shim[name]} (Celery {celery.get(name, 0)})"
        for name, limit in limits.items()
        if shim.get(name, 0) > limit
    ]
    if "failed calls" in limits:
        # Programs catch the classes that Celery raises.
        found += [name for name in shim if name.startswith(RAISED) and name not in celery]
    return found
