"""The fields of Celery's ``task.request``, computed from a `TaskContext`."""

from __future__ import annotations

import datetime
from collections.abc import Callable
from typing import Any

from taskmq import TaskContext
from taskmq.base.worker_names import node_of
from taskmq.frontend.eager import WORKER as EAGER_WORKER

from .direct_calls import arguments_of, is_empty
from .usage_warnings import warn_of_form

__all__ = ["is_called_directly", "request_field"]


def is_called_directly(request: TaskContext) -> bool:
    """Whether there is no job, unless a test has given the request another value."""
    return is_empty(request) and bool(vars(request).get("called_directly", True))


def _iso(instant: float | None) -> str | None:
    if instant is None:
        return None
    return datetime.datetime.fromtimestamp(instant, datetime.timezone.utc).isoformat()


def _delivery_info(request: TaskContext) -> dict[str, Any] | None:
    if is_empty(request):
        return None
    return {
        "exchange": "",
        "routing_key": request.queue,
        "priority": abs(request.delivery.priority),
        "redelivered": request.reclaims > 0,
    }


FIELDS: dict[str, Callable[[TaskContext], Any]] = {
    "args": lambda request: arguments_of(request)[0],
    "called_directly": is_called_directly,
    "correlation_id": lambda request: request.id,
    "delivery_info": _delivery_info,
    "eta": lambda request: _iso(request.envelope.eta),
    "expires": lambda request: _iso(request.envelope.expires_at),
    "get": lambda request: lambda name, default=None: getattr(request, name, default),
    "hostname": lambda request: node_of(request.worker) or None,
    "is_eager": lambda request: request.worker == EAGER_WORKER,
    "kwargs": lambda request: arguments_of(request)[1],
    "retries": lambda request: request.attempt - 1,
    "timelimit": lambda request: [request.envelope.hard_timeout, request.envelope.timeout],
}


def request_field(request: TaskContext, name: str) -> Callable[[], Any] | None:
    """The function that reads a field. As in Celery, each header is a field too."""
    if name not in FIELDS and name not in (request.headers or ()):
        return None
    warn_of_form(f"request.{name}")
    return lambda: FIELDS[name](request) if name in FIELDS else request.headers[name]
