"""Apply this worker's routes to the next steps of a native workflow. See docs/adr/0051."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from celery._bridge.engine import translated
from celery._bridge.publishing.destinations import destination
from celery._bridge.publishing.served_queues import needs_message
from celery.exceptions import Reject
from taskmq import JobState, TaskContext
from taskmq.jobs.envelope import Envelope, load, seal
from taskmq.transport import reroute
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.request_state import JOB
from taskmq_celery.graph.routes import AssumedRoute
from taskmq_celery.message import FORWARD, JOINS, PRIORITY, PROPERTIES, ROUTES, job_priority
from taskmq_celery.wire.priorities import engine_priority

from .outages import requeue_on_outage

if TYPE_CHECKING:
    from celery.app.base import Celery

    from .context import Context

__all__ = ["route_errbacks", "route_successors", "with_queue"]

logger = logging.getLogger("celery.worker.request")

_FAILED = object()
"""In place of a result: no task will run after this one."""
MAX_CHECKED = 1000
_checked: set[tuple[object, ...]] = set()
"""The routes that this process agrees with, and the moves that it has made: one for a chord."""


class _Route(NamedTuple):
    queue: str
    exchange: str
    routing_key: str
    priority: Any


def route_successors(app: Celery, request: Context, result: Any = None) -> None:
    """Move the jobs that wait for the running one to the queues that this worker would send them
    to. The store is not asked if the caller has assumed the same routes.

    Raises `Reject` if an outage lasts. After any other error the jobs keep their queues.
    """
    ctx: TaskContext | None = vars(request).get(JOB)
    if ctx is None:
        return
    for entry in ctx.envelope.headers.get(ROUTES, ()):
        route = app.amqp.router, app.conf.revision, *entry[:-2]
        if route in _checked:
            continue
        assumed = AssumedRoute(*entry)
        key = *route, assumed.call, hash(tuple(assumed.jobs)), ctx.queue, result is _FAILED
        if key in _checked:
            continue
        try:
            if app.amqp.has_router_function or _differs(app, assumed):
                requeue_on_outage(request, partial(_move, app, ctx, assumed, result))
            else:
                key = route
        except Reject:
            raise
        except Exception as error:  # a router can raise anything
            logger.error(
                "Cannot apply this worker's task_routes to %s after task %s. It stays in queue "
                "%r, which needs a worker: %r",
                assumed.task,
                request.id,
                assumed.queue,
                error,
            )
        if len(_checked) >= MAX_CHECKED:
            _checked.clear()
        _checked.add(key)


def route_errbacks(app: Celery, request: Context) -> None:
    """After a failure, move the job that calls a chord's error callbacks. Does not raise."""
    with suppress(Reject):  # the failure stands
        route_successors(app, request, _FAILED)


def with_queue(app: Celery, envelope: Envelope, queue: str) -> Envelope:
    """Move a workflow's job to a queue. If that has no taskmq worker, the job stays and is marked,
    so that a worker of its old queue forwards it as a message."""
    headers = {name: value for name, value in envelope.headers.items() if name != FORWARD}
    if queue != envelope.queue and needs_message(app, envelope.task, queue):
        return replace(envelope, headers={**headers, FORWARD: queue})
    return replace(envelope, queue=queue, headers=headers)


def _differs(app: Celery, assumed: AssumedRoute) -> bool:
    route = _route(app, assumed, (), {})
    return (route.queue, engine_priority(app, route.priority)) != (assumed.queue, assumed.priority)


def _route(app: Celery, assumed: AssumedRoute, args: Sequence[Any], kwargs: Any) -> _Route:
    task = app._tasks.get(assumed.task)
    options = {} if task is None else dict(task._get_exec_options())
    if assumed.given_priority is not None:
        options["priority"] = assumed.given_priority
    options = app.amqp.router.route(options, assumed.task, args, kwargs, task)
    if options.get("priority") is None:
        options["priority"] = app.conf.task_default_priority
    return _Route(*destination(app.amqp, options), options["priority"])


def _move(app: Celery, ctx: TaskContext, assumed: AssumedRoute, result: Any) -> None:
    with translated():
        moved = []
        for old in _waiting(ctx, assumed):
            if old.task in OWN_TASKS:  # in Celery, this worker would do its work
                new = replace(old, queue=ctx.queue)
            else:
                new = old if result is _FAILED else _routed(app, ctx, assumed, old, result)
            if _placement(new) != _placement(old):
                moved.append(seal(new, ctx.app.config.max_message_bytes))
        if moved:
            reroute(ctx.app.transport, moved)


def _placement(envelope: Envelope) -> tuple[str, int, str | None]:
    return envelope.queue, envelope.priority, envelope.headers.get(FORWARD)


def _waiting(ctx: TaskContext, assumed: AssumedRoute) -> Iterator[Envelope]:
    """The jobs of a route that still wait, including those behind a gathering job."""
    for record in ctx.app.transport.get(assumed.jobs):
        if record is None or record.state is not JobState.WAITING:
            continue
        yield (envelope := load(record.envelope))
        if envelope.task in OWN_TASKS:
            for further in map(AssumedRoute._make, envelope.headers.get(ROUTES, ())):
                if further[:-1] == assumed[:-1]:
                    yield from _waiting(ctx, further)


def _routed(
    app: Celery, ctx: TaskContext, assumed: AssumedRoute, envelope: Envelope, result: Any
) -> Envelope:
    args, kwargs = ctx.app.arguments_of(envelope) if app.amqp.has_router_function else ([], {})
    if envelope.after[0].into is not None:  # the other parts may not have results yet
        args = [[result] if JOINS in envelope.headers else result, *args]
    route = _route(app, assumed, args, kwargs)
    delivery = {"exchange": route.exchange, "routing_key": route.routing_key}
    properties = {**envelope.headers.get(PROPERTIES, {}), **delivery}
    envelope = with_queue(app, envelope, route.queue)
    return replace(
        envelope,
        priority=job_priority(engine_priority(app, route.priority)) or 0,
        headers={**envelope.headers, PROPERTIES: properties, PRIORITY: route.priority or 0},
    )
