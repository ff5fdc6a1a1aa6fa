"""Pools: how a worker runs several tasks at once."""

from __future__ import annotations

import os
import sys
from typing import Any

from kombu.utils.imports import symbol_by_name

__all__ = ("get_available_pool_names", "get_implementation")

ALIASES = {
    "prefork": "celery.concurrency.prefork:TaskPool",
    "eventlet": "celery.concurrency.eventlet:TaskPool",
    "gevent": "celery.concurrency.gevent:TaskPool",
    "solo": "celery.concurrency.solo:TaskPool",
    "processes": "celery.concurrency.prefork:TaskPool",
}
# Absent if the application has blocked it.
if sys.modules.get("concurrent.futures", ...) is not None:
    ALIASES["threads"] = "celery.concurrency.thread:TaskPool"

ADDED_POOLS = {"asyncio": "celery.concurrency.asyncio:TaskPool"}
"""The pools that Celery does not have."""

CUSTOM = "custom"
"""The pool name that selects the class in ``CELERY_CUSTOM_WORKER_POOL``."""


def get_implementation(cls: Any) -> Any:
    """Resolve a pool name, a ``module:Class`` path or a class."""
    if cls == CUSTOM:
        cls = os.environ.get("CELERY_CUSTOM_WORKER_POOL") or cls
    return symbol_by_name(cls, {**ADDED_POOLS, **ALIASES})


def get_available_pool_names() -> tuple[str, ...]:
    """The names of Celery's pools. ``-P`` also takes `ADDED_POOLS`."""
    return (*ALIASES, CUSTOM)
