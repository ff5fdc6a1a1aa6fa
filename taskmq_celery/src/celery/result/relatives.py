"""Traverse a result and the results of the tasks that it sent."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from typing import Any

from celery.exceptions import IncompleteStream
from celery.utils.graph import DependencyGraph, GraphFormatter

__all__ = ("Relatives", "ResultBase", "leaves")


class ResultBase:
    """Base of results. In a chain, ``parent`` is the previous task's result."""

    parent: Any = None


def leaves(result: Any) -> Iterator[Any]:
    """The result itself, or the individual task results in a set."""
    if isinstance(result, ResultBase) and isinstance(vars(result).get("results"), list):
        for each in vars(result)["results"]:
            yield from leaves(each)
    else:
        yield result


class Relatives(ResultBase):
    """Methods that traverse a result's descendants: the tasks that its task sent, recursively."""

    id: Any = None
    ready: Any

    @property
    def graph(self) -> Any:
        """This result and its descendants, as a graph."""
        return self.build_graph()

    def build_graph(self, intermediate: bool = False, formatter: Any = None) -> Any:
        """Build the graph of results. With ``intermediate``, unfinished tasks count as leaves."""
        graph = DependencyGraph(formatter=formatter or GraphFormatter(root=self.id, shape="oval"))
        for parent, node in self.iterdeps(intermediate=intermediate):
            graph.add_arc(node)
            if parent is not None:
                graph.add_edge(parent, node)
        return graph

    def get_leaf(self) -> Any:
        """The return value of the last descendant."""
        value = None
        for _, node in self.iterdeps():
            value = node.get()
        return value

    def iterdeps(self, intermediate: bool = False) -> Iterator[tuple[Any, Any]]:
        """Yield ``(parent, result)`` for this result and its descendants, breadth first.

        Raises `IncompleteStream` at an unfinished task, unless ``intermediate`` is set.
        """
        pending: deque[tuple[Any, Any]] = deque([(None, self)])
        while pending:
            parent, node = pending.popleft()
            yield parent, node
            if node.ready():
                pending.extend((node, child) for child in node.children or ())
            elif not intermediate:
                raise IncompleteStream

    def collect(self, intermediate: bool = False, **kwargs: Any) -> Iterator[tuple[Any, Any]]:
        """Wait for this result and its descendants, and yield ``(result, value)`` pairs.

        For a task that sends ten tasks, each of which sends one that returns a square:

        >>> [value for _, value in result.collect() if isinstance(value, int)]
        [0, 1, 4, 9, 16, 25, 36, 49, 64, 81]
        """
        for _, node in self.iterdeps(intermediate=intermediate):
            yield node, node.get(**kwargs)
