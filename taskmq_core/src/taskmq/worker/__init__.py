"""The worker: reserves jobs from a store, runs them in a pool and stores their outcomes."""

from __future__ import annotations

from taskmq.hooks import WorkerHook, WorkerReport

from .monitoring.health import Health
from .runner import Worker

__all__ = ["Health", "Worker", "WorkerHook", "WorkerReport"]
