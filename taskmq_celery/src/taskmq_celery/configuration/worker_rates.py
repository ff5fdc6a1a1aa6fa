"""Read and change the rate that a running worker applies to a task."""

from __future__ import annotations

import taskmq
from taskmq import Rate
from taskmq.jobs.limits import rate_of
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.execution.rate_limits import rate_for, rate_of_task

from .task_options import CeleryTask, has_options, policy_options

__all__ = ["has_fleet_rate", "set_worker_rate", "tasks_with_native_rates", "worker_rate"]

RATE_OPTIONS = frozenset({"rate_limit", "rate_scope", "rate_key"})


def has_fleet_rate(task: object) -> bool:
    """Whether the store enforces the task's rate, for all workers together."""
    if (native := getattr(task, "native", None)) is not None and isinstance(native, taskmq.Task):
        return native.policy.rate_limit is not None and native.policy.rate_scope == "fleet"
    if not (has_options(task) and _has_rate_option(task)):
        return False
    return (task.taskmq or {}).get("rate_scope", "fleet") == "fleet"


def tasks_with_native_rates(app: CeleryApp) -> list[str]:
    """The names of the tasks whose rate ``worker_disable_rate_limits`` does not switch off."""
    return sorted(
        name
        for name, task in app._tasks.items()
        if has_fleet_rate(task) or (_has_rate_option(task) and worker_rate(app, name))
    )


def worker_rate(app: CeleryApp, name: str) -> Rate | None:
    """The task's rate in each worker. Raises `taskmq.ConfigError`."""
    task = app._tasks.get(name)
    if not (has_options(task) and _has_rate_option(task)):
        return rate_of_task(app, name)
    rate = policy_options(task)["rate_limit"]
    return None if rate is None or has_fleet_rate(task) else rate_of(rate)


def set_worker_rate(task: CeleryTask, limit: str | float | None) -> None:
    """A task cannot have both Celery's ``rate_limit`` and ours, so change the one that it uses."""
    if _has_rate_option(task):
        task.taskmq, task.rate_limit = {**(task.taskmq or {}), "rate_limit": rate_for(limit)}, None
    else:
        task.rate_limit = limit


def _has_rate_option(task: object) -> bool:
    return has_options(task) and not RATE_OPTIONS.isdisjoint(task.taskmq or ())
