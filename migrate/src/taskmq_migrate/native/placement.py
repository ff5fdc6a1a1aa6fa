"""Choose where the new constructor call goes, so that every name in it is defined by then."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile

from .appsetup import AppSetup

__all__ = ["place_of"]


def place_of(file: PythonFile, setup: AppSetup) -> cst.CSTNode:
    """The statement to replace: the last one that configures the app, unless the app is used
    before that. Raises `Unclear` if neither place keeps the values."""
    if not setup.statements:
        return setup.line
    last = setup.statements[-1]
    first, end = file.span(setup.line).start, file.span(last).start
    is_used = any(file.span(each).start < end for each in setup.uses)
    place = setup.line if is_used else last
    for value in setup.values:
        low, high = sorted((file.span(place).start, file.span(file.statement(value)).start))
        for name in _names(file, value):
            bound = [each.node for each in file.resolver.assignments(name) if each.node]
            if name.value == setup.name or any(
                low < file.span(each).start < high for each in bound
            ):
                raise Unclear(
                    f"a setting uses {name.value}, which is assigned while the app is configured; "
                    "define it first, and configure the app right after creating it"
                )
    for each in file.nodes(cst.Expr) if is_used else ():
        line = file.statement(each)
        if (
            isinstance(each.value, cst.Call)
            and first < file.span(each).start < end
            and file.resolver.scope(each) is file.resolver.scope(setup.line)
            and line not in setup.statements
            and not any(file.statement(use) is line for use in setup.uses)
        ):
            raise Unclear("other code runs before the last setting; configure the app in one place")
    return place


def _names(file: PythonFile, node: cst.CSTNode) -> Iterator[cst.Name]:
    if isinstance(node, cst.Name):
        yield node
    elif isinstance(node, cst.Attribute | cst.Arg):
        yield from _names(file, node.value)
    else:
        for child in node.children:
            yield from _names(file, child)
