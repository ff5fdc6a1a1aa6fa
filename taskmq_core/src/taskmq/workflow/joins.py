"""Join wide stages through one node, and store the final results once."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from taskmq.call import Call
from taskmq.client.named_calls import TaskByName
from taskmq.execution.builtin_tasks import COLLECT
from taskmq.jobs.envelope import Dependency, RunIf
from taskmq.steps.internal_jobs import TOP_PRIORITY

from .mapping import collect_call
from .node import Node, Slot, take_nodes

__all__ = ["Joins", "without_final_copy"]

WIDE = 16
"""A list of so many nodes is joined if a second node uses it."""


@dataclass
class _Stage:
    nodes: tuple[Node, ...]
    can_join: bool
    join: Node | None = None


class Joins:
    """Gives M nodes that depend on the same N nodes about N + M edges, instead of N times M.

    ``add`` adds a node to the workflow.
    """

    def __init__(self, add: Callable[[Call[Any], list[Slot], RunIf], Node]) -> None:
        self._add = add
        self._stages: dict[Hashable, _Stage] = {}

    def waits(self, call: Call[Any], nodes: Sequence[Node], run_if: RunIf) -> list[Slot]:
        """The slots with which a call waits for these nodes."""
        if len(nodes) >= WIDE and run_if != "failed" and (stage := self._known(run_if, nodes)):
            if stage.join is None:
                barrier = collect_call([], beside=call).options(priority=TOP_PRIORITY)
                stage.join = self._add(barrier, [Slot(each) for each in nodes], run_if)
            nodes = [stage.join]
        return [Slot(each) for each in nodes]

    def inputs(self, call: Call[Any]) -> Call[Any]:
        """The call with a node that collects the results, in place of each wide list of nodes."""
        args = tuple(self._input(call, place, value) for place, value in enumerate(call.args))
        kwargs = {name: self._input(call, name, value) for name, value in call.kwargs.items()}
        return replace(call, args=args, kwargs=kwargs)

    def _input(self, call: Call[Any], into: int | str, value: Any) -> Any:
        # The first call of each task is linked directly, and so has its input types checked.
        stage = self._known((call.task, into), value) if _is_wide(value) else None
        if stage is None or not stage.can_join:
            return value
        if stage.join is None:
            collector = collect_call(value, beside=call).options(priority=TOP_PRIORITY)
            stage.join = self._add(*take_nodes(collector), "succeeded")
        return stage.join

    def _known(self, use: Hashable, nodes: Sequence[Node]) -> _Stage | None:
        """The stage of these nodes; ``None`` when they are first used in this way."""
        members, key = tuple(nodes), (use, len(nodes), nodes[0], nodes[-1])
        stage = self._stages.get(key)
        if stage is not None and (stage.nodes is members or stage.nodes == members):
            return stage
        self._stages[key] = _Stage(members, all(map(_has_default_codec, members)))
        return None


def without_final_copy(call: Call[Any], node: Node, nodes: Sequence[Node]) -> Call[Any]:
    """The call of a workflow's last node. If that would only collect results that are stored
    anyway, it just waits, and a reader makes the list (`taskmq.client.results.result_lists`)."""
    if (
        call.task.name != COLLECT
        or call.run_if != "succeeded"
        or not (
            node.slots and all(slot.collect and _keeps_result(slot.source) for slot in node.slots)
        )
        or any(slot.source is node for each in nodes for slot in each.slots)
    ):
        return call
    after = tuple(Dependency(each.job) for each in call.after)
    return replace(call.options(store_result=False), args=([],), after=after)


def _is_wide(value: object) -> bool:
    return (
        isinstance(value, (list, tuple))
        and len(value) >= WIDE
        and isinstance(value[0], Node)
        and isinstance(value[-1], Node)
    )


def _has_default_codec(node: object) -> bool:
    return isinstance(node, Node) and not (node.call.with_.codec or node.call.task.policy.codec)


def _keeps_result(node: Node) -> bool:
    """Whether a node's result is kept for at least as long as the workflow's."""
    task, options = node.call.task, node.call.with_
    ttl = task.policy.result_ttl if options.result_ttl is None else options.result_ttl
    is_stored = task.policy.store_result if options.store_result is None else options.store_result
    config = task._taskmq_app().config
    return (
        type(task) is not TaskByName
        and (config.store_results and is_stored is not False)
        and (ttl is None or ttl >= config.result_ttl)
    )
