"""The worker: reserves jobs from a store, runs them in a pool and stores their outcomes."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

from taskmq._moved_modules import MOVED
from taskmq.hooks import WorkerHook

from .monitoring.health import Health
from .monitoring.report import WorkerReport
from .runner import Worker

__all__ = ["Health", "Worker", "WorkerHook", "WorkerReport"]

if not TYPE_CHECKING:  # A type checker would accept any attribute.

    def __getattr__(name):
        if f"{__name__}.{name}" in MOVED:
            return import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
