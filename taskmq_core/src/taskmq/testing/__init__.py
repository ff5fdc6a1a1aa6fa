"""Test helpers for applications and transports, independent of any test runner."""

from __future__ import annotations

from .clock import FakeClock, freeze_time
from .crash import WorkerCrashed
from .faults import (
    Delay,
    FailAfter,
    FailBefore,
    FaultPlan,
    FaultyTransport,
    LoseLeases,
    LoseWakeup,
    RandomFaults,
)
from .transport_check import transport_conformance
from .workers import WorkerDriver, eager, isolated, set_eager, worker_for
from .wrapper import TransportWrapper

__all__ = [
    "Delay",
    "FailAfter",
    "FailBefore",
    "FakeClock",
    "FaultPlan",
    "FaultyTransport",
    "LoseLeases",
    "LoseWakeup",
    "RandomFaults",
    "TransportWrapper",
    "WorkerCrashed",
    "WorkerDriver",
    "eager",
    "freeze_time",
    "isolated",
    "set_eager",
    "transport_conformance",
    "worker_for",
]
