"""Build calls of the built-in map and collect tasks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from taskmq.call import Call, Options
from taskmq.errors import ConfigError
from taskmq.execution.builtin_tasks import COLLECT, MAP
from taskmq.tasks import Task

from .node import Node

__all__ = ["collect_call", "map_call"]


def map_call(task: Task[..., Any], over: Node, options: Mapping[str, Any]) -> Call[Any]:
    """A call that runs a task for each item of a node's result. Raises `ConfigError`."""
    if Options.of(options).after:
        raise ConfigError("a map over a node cannot take after=: give the option to that node")
    queue = options.get("queue") or task.policy.queue
    mapper = task.app.tasks[MAP]
    return _in_queue(mapper.call(over, task=task.name, options=dict(options)), queue)


def collect_call(nodes: Sequence[Node], beside: Node | None = None) -> Call[Any]:
    """Returns the list of the nodes' results, in the queue of ``beside`` or of the first node."""
    first = (beside or nodes[0]).call
    first = first.task.app.routing.apply(first)
    collector = first.task.app.tasks[COLLECT]
    return _in_queue(collector.call(list(nodes)), first.with_.queue or first.task.policy.queue)


def _in_queue(call: Call[Any], queue: str | None) -> Call[Any]:
    return call if queue is None else call.options(queue=queue)
