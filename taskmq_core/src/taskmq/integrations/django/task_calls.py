"""Turn a Django task's arguments and options into a `Call`."""

from __future__ import annotations

import json
from bisect import bisect_right
from typing import Any

from django.utils.json import normalize_json
from msgspec.structs import replace

from taskmq import Config
from taskmq.call import Call, Options
from taskmq.tasks.task import Task

from .task_results import HEADER, Request

__all__ = ["CallBuilder", "job_priority", "normalized"]

SCALARS = frozenset({str, int, float, bool, type(None)})
MAX_TEMPLATES = 100
"""For each task. Programs can generate queue names."""
PRIORITY_STEPS = (1, 2, 5, 10, 20, 30, 50, 75, 100)
"""The lowest Django priority of each job priority from 1 to 9. Small values are the common ones."""


def job_priority(priority: int) -> int:
    """Map Django's -100 to 100 onto -9 to 9. Two priorities may merge, but never swap.

    >>> job_priority(0), job_priority(1), job_priority(-10), job_priority(100)
    (0, 1, -4, 9)
    """
    level = bisect_right(PRIORITY_STEPS, abs(priority))
    return level if priority >= 0 else -level


def normalized(value: Any) -> Any:
    """The value as ``django.tasks`` delivers it: after ``normalize_json`` and a round trip through
    the ``json`` module. Flat values skip both."""
    kind = type(value)
    if kind in SCALARS:
        return value
    if (kind is list or kind is tuple) and SCALARS.issuperset(map(type, value)):
        return list(value)
    if (
        kind is dict
        and {str}.issuperset(map(type, value))
        and SCALARS.issuperset(map(type, value.values()))
    ):
        return dict(value)
    return json.loads(json.dumps(normalize_json(value)))


class CallBuilder:
    """Builds the calls of one task. Those with the same options share a `Runtime.prepared` call."""

    def __init__(self, task: Task[..., Any]) -> None:
        self._task = task
        self._templates: dict[object, tuple[Config, Call[Any]]] = {}

    def build(self, request: Request, queue: str, now: float) -> Call[Any]:
        """Raises `ConfigError` for an invalid queue name."""
        app, key = self._task.app, (request.backend, request.priority, queue)
        # Middleware could change shared headers in place.
        if request.run_after is not None or app._runtime.middleware.wraps_submits:
            template = self._template(request, queue, now)
        elif (known := self._templates.get(key)) is not None and known[0] is app.config:
            template = known[1]
        else:
            if len(self._templates) >= MAX_TEMPLATES:
                self._templates.clear()
            template = app._runtime.prepared(self._template(request, queue, now))
            self._templates[key] = app.config, template
        return replace(template, args=tuple(request.args), kwargs=dict(request.kwargs))

    def _template(self, request: Request, queue: str, now: float) -> Call[Any]:
        options = Options(
            queue=queue,
            priority=job_priority(request.priority or 0),
            eta=None if request.run_after is None else request.run_after - now,
            headers={HEADER: request.header()},
        )
        return Call(self._task, with_=options)
