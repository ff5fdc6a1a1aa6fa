"""Resolve a worker's concurrency setting."""

from __future__ import annotations

from typing import Any

from celery.concurrency.base import BasePool
from celery.utils.sysinfo import available_cpu_count, cpu_budget, is_auto_concurrency
from taskmq_celery.configuration.engine_config import slots

__all__ = ("resolve_concurrency",)

AUTO = "worker_concurrency='auto'"
ASYNCIO_SLOTS = 100


def resolve_concurrency(setting: Any, pool: type[BasePool]) -> tuple[int, str]:
    """Return the pool size and a log line, which may be empty.

    With ``"auto"``, the prefork pool gets one process for each usable CPU, capped by the
    container's quota. Other pools ignore the quota, and the asyncio pool ignores the CPUs.
    """
    if pool.engine_pool == "asyncio" and (not setting or is_auto_concurrency(setting)):
        return ASYNCIO_SLOTS, ""
    if not is_auto_concurrency(setting):
        return slots(setting), ""
    name = pool.name or pool.__module__.rpartition(".")[2]
    if pool.engine_pool != "processes":
        count = available_cpu_count()
        return count, f"{AUTO} only sizes the prefork pool: {name} has one slot for each CPU"
    budget = cpu_budget()
    quota = (
        "no cgroup cpu quota found"
        if budget.quota is None
        else f"cgroup cpu quota={budget.quota:.2f}"
    )
    details = f"pool={name}, {quota}, available cpus={budget.available}"
    return budget.count, f"{AUTO} resolved to {budget.count} ({details})"
