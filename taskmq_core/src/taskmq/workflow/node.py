"""A workflow node and its dependencies."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, TypeAlias

import msgspec

from taskmq.call import Call
from taskmq.errors import ConfigError
from taskmq.jobs.envelope import Dependency, RunIf

__all__ = ["Node", "NodeResult", "Slot", "take_nodes"]


class Slot(msgspec.Struct, frozen=True):
    """Where the result of a node goes: a position, a keyword, or nowhere (order alone)."""

    source: Node
    into: int | str | None = None
    collect: bool = False


PLAIN = frozenset({int, str, float, bool, bytes, type(None)})
"""Common argument types that cannot contain a node, for a fast check."""


if TYPE_CHECKING:
    _Placeholder: TypeAlias = Any
else:
    _Placeholder = object


@dataclass(eq=False, slots=True)
class Node(_Placeholder):  # type: ignore[misc]  # it stands in for an argument of any type
    """A call of a workflow. Made by `Workflow.add`; give it to other calls as an argument, and
    they wait for its result."""

    name: str
    call: Call[Any]
    slots: list[Slot] = field(default_factory=list)
    run_if: RunIf = "succeeded"
    sees_to: bool = False
    """Whether this is an error or cleanup handler, which does not contribute to the result. The
    name is part of the released API."""
    is_join: bool = False
    """Whether the workflow has added it between two wide stages."""

    def __repr__(self) -> str:
        return f"<node {self.name}>"

    def sources(self) -> Iterable[Node]:
        """The nodes that this node depends on, without duplicates."""
        return dict.fromkeys([slot.source for slot in self.slots]) if self.slots else ()

    def dependencies(self, ids: Mapping[Node, str]) -> tuple[Dependency, ...]:
        """The dependencies in the envelope's form."""
        if not self.slots:
            return ()
        return tuple([Dependency(ids[s.source], s.into, s.collect) for s in self.slots])


NodeResult: TypeAlias = Any
"""A `Node`. It is typed loosely, because a list of nodes must fit a ``list[int]`` parameter."""


def take_nodes(
    call: Call[Any], join: Callable[[Call[Any]], Call[Any]] | None = None
) -> tuple[Call[Any], list[Slot]]:
    """A call without the nodes among its arguments, and where their results go.

    A node may be an argument, or a list of nodes, whose results arrive as a list. Raises
    `ConfigError` for a node anywhere else: its result could not be put there. ``join`` first
    replaces wide lists of nodes.
    """
    if PLAIN.issuperset(map(type, call.args)) and PLAIN.issuperset(map(type, call.kwargs.values())):
        return call, []
    call = call if join is None else join(call)
    slots: list[Slot] = []
    args = [value for place, value in enumerate(call.args) if not _take(value, place, slots)]
    kwargs = {name: v for name, v in call.kwargs.items() if not _take(v, name, slots)}
    if not slots:
        return call, slots
    return Call(call.task, tuple(args), kwargs, call.with_), slots


def _take(value: Any, into: int | str, slots: list[Slot]) -> bool:
    if type(value) in PLAIN:
        return False
    if isinstance(value, Node):
        slots.append(Slot(value, into))
        return True
    if isinstance(value, (list, tuple)) and any(isinstance(each, Node) for each in value):
        if not all(isinstance(each, Node) for each in value):
            raise ConfigError(
                f"argument {into!r} mixes nodes with values: a list that collects results "
                "must contain only nodes"
            )
        slots.extend(Slot(each, into, collect=True) for each in value)
        return True
    if _has_node(value):
        raise ConfigError(
            f"argument {into!r} has a nested node: pass a node directly, or in a flat list of nodes"
        )
    return False


def _has_node(value: Any) -> bool:
    if isinstance(value, Node):
        return True
    if isinstance(value, Mapping):
        return any(_has_node(each) for each in value.values())
    if isinstance(value, Sequence) and not isinstance(value, (str, bytes, bytearray, range)):
        return any(_has_node(each) for each in value)
    return False
