"""Build calls of the built-in map and collect tasks, and check the inputs that jobs get."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from taskmq.call import Call, Options
from taskmq.errors import ConfigError
from taskmq.execution.builtin_tasks import COLLECT, MAP
from taskmq.jobs.value_checks import check_input
from taskmq.tasks.task import Task

from .node import Node

__all__ = ["check_inputs", "collect_call", "map_call"]


def map_call(task: Task[..., Any], over: Node, options: Mapping[str, Any]) -> Call[Any]:
    """A call that runs a task for each item of a node's result. Raises `ConfigError`."""
    if Options.of(options).after:
        raise ConfigError("a map over a node cannot take after=: give the option to that node")
    queue = options.get("queue") or task.policy.queue
    mapper = task._taskmq_app().tasks[MAP]
    return _in_queue(mapper.call(over, task=task.name, options=dict(options)), queue)


def collect_call(nodes: Sequence[Node], beside: Call[Any] | None = None) -> Call[Any]:
    """Returns the list of the nodes' results, in the queue of ``beside`` or of the first node."""
    first = beside or nodes[0].call
    first = first.task._taskmq_app().routing.apply(first)
    collector = first.task._taskmq_app().tasks[COLLECT]
    return _in_queue(collector.call(list(nodes)), first.with_.queue or first.task.policy.queue)


def check_inputs(node: Node) -> None:
    """Raise `EncodeError` if a result would lose its annotated type on the way into ``node``."""
    if node.call.task.name == COLLECT:
        return
    check = _task_of(node)._taskmq_spec.type_check
    for slot in node.slots:
        result_type = _task_of(slot.source)._taskmq_spec.result_type
        if slot.into is not None and result_type is not None:
            check_input(check, slot.into, result_type)


def _task_of(node: Node) -> Task[..., Any]:
    """The task of a node, or the one that it maps."""
    task = node.call.task
    return (
        task._taskmq_app().tasks.find(node.call.kwargs["task"]) or task
        if task.name == MAP
        else task
    )


def _in_queue(call: Call[Any], queue: str | None) -> Call[Any]:
    return call if queue is None else call.options(queue=queue)
