"""Let a publish survive an outage of a Redis result backend, as in Celery, or of a cluster.

Celery subscribes to a task's result before it publishes the task, and retries that by the backend's
policy. Where one server is both broker and backend, ``delay()`` therefore survives a restart.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from kombu.exceptions import OperationalError

from celery._bridge.engine import engine_for
from celery._state import task_join_will_block
from taskmq.errors import TransportUnavailable
from taskmq_celery.wire.mode import broker_of

__all__ = ("retry_after_backend_outage", "wait_for_backend", "wait_for_cluster")

T = TypeVar("T")

FAILOVER_TIMEOUT = 30.0
"""Twice Redis's default ``cluster-node-timeout``, in seconds."""
FAILOVER_POLL = 0.25


def wait_for_backend(app: Any) -> bool:
    """Wait for the backend after a failed publish, and return whether to try once more."""
    if task_join_will_block() or not broker_of(app.conf).needs_connection_retries:
        return False
    backend = app.backend
    if getattr(backend, "is_async", False) is not True or not hasattr(backend, "connparams"):
        return False
    with suppress(*backend.connection_errors, *backend.channel_errors):
        backend.ensure(backend.client.ping, ())
        return True
    return False


def wait_for_cluster(app: Any) -> bool:
    """Wait for the end of a failover or a slot migration, and return whether to try once more."""
    deadline = time.monotonic() + FAILOVER_TIMEOUT
    while time.monotonic() < deadline:
        with suppress(TransportUnavailable):
            engine_for(app).transport.stats([app.conf.task_default_queue])
            return True
        time.sleep(FAILOVER_POLL)
    return False


def retry_after_backend_outage(app: Any, publish: Callable[[], T]) -> T:
    """Call ``publish``, and once more if it fails and `wait_for_backend` says so."""
    try:
        return publish()
    except OperationalError:
        if not wait_for_backend(app):
            raise
    return publish()
