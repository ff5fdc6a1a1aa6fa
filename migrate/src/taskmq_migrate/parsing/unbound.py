"""Find the names that a module reads and does not bind, or imports only further down."""

from __future__ import annotations

import libcst as cst

from .pythonfile import PythonFile

__all__ = ["unbound_names"]

MODULE_ATTRIBUTES = frozenset({"__file__", "__path__"})


def unbound_names(file: PythonFile) -> set[str]:
    """Names from ``import *`` are included, so compare two versions of one file."""
    return {
        name.value
        for name in file.nodes(cst.Name)
        if _is_variable(file, name)
        and not _is_bound(file, name)
        and file.enclosing(name, cst.ImportAlias) is None
    } - MODULE_ATTRIBUTES


def _is_bound(file: PythonFile, name: cst.Name) -> bool:
    scope = file.resolver.scope(name) or file.global_scope
    nodes = [each.node for each in scope[name.value]]
    imports = [each for each in nodes if isinstance(each, cst.Import | cst.ImportFrom)]
    if not imports or imports != nodes or file.is_deferred(name):
        return name.value in scope
    is_later = min(file.span(each).start for each in imports) > file.span(name).start
    return not is_later or file.enclosing(name, cst.Annotation) is not None


def _is_variable(file: PythonFile, name: cst.Name) -> bool:
    parent = file.parent(name)
    if isinstance(parent, cst.Attribute):
        return parent.attr is not name
    return not (isinstance(parent, cst.Arg) and parent.keyword is name)
