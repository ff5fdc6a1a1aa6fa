"""The conditions: a fault, its duration, and the workloads that run under it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from typing import Any

from . import injection
from .brokers import RedisBroker
from .workloads import NO_BACKEND, QUIET, SHARED

GRACE_PERIOD = 35
"""Seconds from SIGTERM to SIGKILL. The outage lasts as long."""


@dataclass(frozen=True)
class Condition:
    fault: Callable[[RedisBroker], AbstractContextManager[None]] = injection.nothing
    seconds: float = 0
    prepare: Callable[[RedisBroker], None] | None = None
    """Runs before any process starts."""
    disconnects: bool = False
    """The worker loses its broker connection, so a task without `acks_late` may run again."""
    sigterm: bool = False
    """The worker gets SIGTERM during the fault, and is replaced after it."""
    shared: tuple[str, ...] = tuple(SHARED)
    alone: tuple[str, ...] = ("acks-early",)
    workers: int = 1
    worker_options: tuple[str, ...] = ()
    settings: dict[str, Any] = field(default_factory=dict)


OUTAGES = {
    "pause": Condition(injection.pause, 8),
    "reset": Condition(injection.reset, 4, disconnects=True),
    "half-open": Condition(injection.half_open, 4, disconnects=True),
    "restart": Condition(injection.restart, 4, disconnects=True),
    "failover": Condition(injection.failover, 2, disconnects=True),
    "frozen-master": Condition(injection.frozen_master, 2, disconnects=True),
    "full": Condition(injection.full, 4),
}


def with_sigterm(outage: Condition) -> Condition:
    """Without a result backend, whose retries would delay Celery's shutdown too."""
    return replace(
        outage,
        seconds=GRACE_PERIOD,
        disconnects=True,
        sigterm=True,
        shared=("plain", "long", "eta", "retry-storm", "rate-limited", "recovery"),
        settings=NO_BACKEND,
    )


CONDITIONS = {
    "healthy": Condition(
        alone=("two-slot-storm", "large-backlog", "failures", "idle", "idle-polling")
    ),
    "latency": Condition(
        prepare=injection.add_latency, alone=("task-trips", "chain-trips", "chord-trips")
    ),
    **OUTAGES,
    "idle-cut": Condition(injection.cut_idle, 2, disconnects=True),
    "evicting": Condition(injection.evict, 2),
    "wiped": Condition(injection.wipe, 2),
    "old-snapshot": Condition(injection.crash, 2, injection.take_snapshot, disconnects=True),
    "no-new-clients": Condition(injection.no_new_connections, 4),
    "twenty-clients": Condition(
        prepare=injection.allow_twenty_clients,
        shared=("plain", "recovery"),
        alone=(),
        workers=2,
        worker_options=QUIET,
        settings=NO_BACKEND,
    ),
    **{f"sigterm-{name}": with_sigterm(outage) for name, outage in OUTAGES.items()},
}
