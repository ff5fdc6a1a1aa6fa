"""A YAML file: read with ruamel.yaml, which records positions, and edited in place."""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterator
from functools import cached_property
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.error import ReusedAnchorWarning, YAMLError
from ruamel.yaml.nodes import MappingNode, Node, ScalarNode, SequenceNode

from taskmq_migrate.index.facts import Facts
from taskmq_migrate.model import Kind, Span
from taskmq_migrate.problems import TOO_DEEP, Unreadable

from .document import Document

__all__ = ["Scalar", "YamlFile"]

MAX_DEPTH = 100
OPEN_BRACKETS = re.compile(rf"(?:[\[{{][^\[\]{{}}\n]{{0,20}}){{{MAX_DEPTH}}}")
"""The parser needs seconds to find out that these are too deep."""
MAX_EXPANSION = 100_000
"""The nodes that aliases may add. A short chain of them can stand for billions."""
TOO_MANY_ALIASES = "its aliases expand to too many values: leave it out with --exclude"


class Scalar:
    """A scalar value: the keys and indexes that lead to it, its text and its position."""

    __slots__ = ("path", "span", "style", "value")

    def __init__(self, path: tuple[str | int, ...], value: str, span: Span, style: str) -> None:
        self.path = path
        self.value = value
        self.span = span
        self.style = style  # "", "'", '"', "|" or ">"


class YamlFile(Document):
    """A YAML stream of one or more documents."""

    def __init__(self, path: str, text: str, facts: Facts) -> None:
        super().__init__(path, Kind.YAML, text, facts)

    @cached_property
    def is_template(self) -> bool:
        """Whether it is a YAML template, such as Helm's."""
        if "{{" not in self.text:
            return False
        try:
            return not self.roots
        except Unreadable:
            return True

    @cached_property
    def roots(self) -> list[Node]:
        if OPEN_BRACKETS.search(self.text):
            raise Unreadable(TOO_DEEP)
        try:
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", ReusedAnchorWarning)  # valid YAML
                roots = [each for each in YAML(typ="rt").compose_all(self.text) if each is not None]
            sizes: dict[int, tuple[int, int]] = {}
            if sum(_measure(each, sizes)[0] for each in roots) > len(self.text) + MAX_EXPANSION:
                raise Unreadable(TOO_MANY_ALIASES)
            return roots
        except RecursionError:  # also for an alias inside its own anchor
            raise Unreadable(TOO_DEEP) from None
        except YAMLError as error:
            mark: Any = getattr(error, "problem_mark", None)
            line = f"line {mark.line + 1}" if mark is not None else "it"
            raise Unreadable(
                f"{line} is not valid YAML: {getattr(error, 'problem', error)}"
            ) from None

    def scalars(self) -> Iterator[Scalar]:
        """Every scalar value, keys excluded, in the order of the file."""
        for root in self.roots:
            yield from self._walk(root, ())

    def _walk(self, node: Node, path: tuple[str | int, ...]) -> Iterator[Scalar]:
        if isinstance(node, ScalarNode):
            span = Span(node.start_mark.index, node.end_mark.index)
            yield Scalar(path, str(node.value), span, node.style or "")
        elif isinstance(node, SequenceNode):
            for number, each in enumerate(node.value):
                yield from self._walk(each, (*path, number))
        elif isinstance(node, MappingNode):
            for key, value in node.value:
                yield from self._walk(value, (*path, _key(key)))

    def statement_start(self, offset: int) -> int:
        """The line of the innermost key or item around an offset, in block style."""
        best = self.line_start(offset)
        for start, span in () if self.is_template else self._entries:
            if span.start <= offset <= span.end:
                best = self.line_start(start)
        return best

    @cached_property
    def _entries(self) -> list[tuple[int, Span]]:
        """Each entry of a block mapping or sequence: where it begins, and what it covers."""
        found: list[tuple[int, Span]] = []

        def walk(node: Node) -> None:
            if isinstance(node, MappingNode):
                for key, value in node.value:
                    if not node.flow_style:
                        start = key.start_mark.index
                        found.append((start, Span(start, value.end_mark.index)))
                    walk(value)
            elif isinstance(node, SequenceNode):
                for each in node.value:
                    if not node.flow_style:
                        start = each.start_mark.index
                        found.append((start, Span(start, each.end_mark.index)))
                    walk(each)

        for root in self.roots:
            walk(root)
        return found


def _measure(node: Node, known: dict[int, tuple[int, int]]) -> tuple[int, int]:
    """The number of nodes and their depth, with aliases expanded. Raises `Unreadable`."""
    if isinstance(node, ScalarNode):
        return 1, 1
    if id(node) not in known:
        is_mapping = isinstance(node, MappingNode)
        children = [each for pair in node.value for each in pair] if is_mapping else node.value
        sizes = [_measure(each, known) for each in children]
        depth = 1 + max((each[1] for each in sizes), default=0)
        if depth > MAX_DEPTH:
            raise Unreadable(TOO_DEEP)
        known[id(node)] = 1 + sum(each[0] for each in sizes), depth
    return known[id(node)]


def _key(node: Node) -> str:
    return str(node.value) if isinstance(node, ScalarNode) else ""
