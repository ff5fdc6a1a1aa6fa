"""Detect native jobs that no worker would run. See docs/adr/0082.

On Redis, a queue may have only Celery's workers, which cannot see the job store.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, cast

from celery._bridge.engine import engine_for
from taskmq.errors import TransportError
from taskmq_celery.configuration.task_options import has_options
from taskmq_celery.graph.signatures import CHAIN, CHORD, GROUP, listed, steps_of, tasks_of
from taskmq_celery.wire.mode import broker_of

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.redis.transport import RedisWire

__all__ = ("missing_worker", "needs_message")


def needs_message(app: Celery, task: str, queue: str) -> bool:
    """Whether only a Celery message would get this task run. One with ``taskmq={...}`` options
    waits for a taskmq worker instead."""
    if not broker_of(app.conf).has_lua_intake or has_options(app._tasks.get(task)):
        return False
    return not _is_served(app, task, queue)


def missing_worker(app: Celery, canvas: Mapping[str, Any]) -> str | None:
    """Describe the first task of a canvas whose queue no taskmq worker serves."""
    if not broker_of(app.conf).has_lua_intake:
        return None
    for task, given in dict.fromkeys(_tasks_and_queues(canvas, None)):
        queue = given or _routed_queue(app, task)
        if not _is_served(app, task, queue):
            return f"no taskmq worker runs {task} in queue {queue!r}"
    return None


def _is_served(app: Celery, task: str, queue: str) -> bool:
    try:
        return cast("RedisWire", engine_for(app).transport).has_worker(task, queue)
    except TransportError:  # any worker can run a message, and its publish reports the outage
        return False


def _routed_queue(app: Celery, name: str) -> str:
    task = app._tasks.get(name)
    own = None if task is None else task._get_exec_options().get("queue")
    queue = own or app.amqp.router.query_router_for(name, (), {}, {}, task).get("queue")
    return _name_of(queue) or app.conf.task_default_queue


def _name_of(queue: Any) -> str | None:
    name: str | None = getattr(queue, "name", queue)
    return name


def _tasks_and_queues(
    signature: Mapping[str, Any], inherited: str | None
) -> Iterator[tuple[str, str | None]]:
    """Each task and link, with the queue that its options name or that it inherits. Error callbacks
    are left out, because they are always messages."""
    name, options = signature["task"], signature["options"]
    queue = inherited or _name_of(options.get("queue"))
    if name == CHAIN:
        for step in (each for task in tasks_of(signature) for each in steps_of(task)):
            yield from _tasks_and_queues(step, queue)
            queue = None  # only the first step inherits
    elif name == GROUP:
        for member in tasks_of(signature):
            yield from _tasks_and_queues(member, queue)
    elif name == CHORD:
        header, body = signature["kwargs"]["header"], signature["kwargs"].get("body")
        for part in (*([header] if isinstance(header, Mapping) else header), *listed(body)):
            yield from _tasks_and_queues(part, queue)
    else:
        yield name, queue
    for link in listed(options.get("link")):
        yield from _tasks_and_queues(link, None)
