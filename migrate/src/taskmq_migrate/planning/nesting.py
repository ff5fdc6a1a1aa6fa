"""Find patches of a task's Celery methods that may be active at the same time.

A native task hands such an attribute to its Celery counterpart, so `unittest.mock` does not see
the outer patch. It deletes the attribute when the inner one ends, and the outer one then fails.
"""

from __future__ import annotations

import ast
import warnings
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache

from .uses import Use

__all__ = ["nested_patch"]

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef
EVERY_FILE = ""


@dataclass(frozen=True)
class _Extent:
    """Where a patch is active: between two lines, or wherever the name of its helper appears."""

    first: int = 0
    last: int = 0
    helper: str | None = None


def nested_patch(patches: Sequence[Use], read: Callable[[str], bytes]) -> Use | None:
    """One of the patches of an attribute that may start while another is active."""
    if len(patches) < 2:
        return None
    texts = {each.path: read(each.path) for each in patches}
    for outer in patches:
        extent = _extent(texts[outer.path], outer.line)
        for inner in patches:
            if inner is outer:
                continue
            if extent.helper is not None:
                if extent.helper.encode() in texts[inner.path]:
                    return inner
            elif inner.path == outer.path and extent.first <= inner.line <= extent.last:
                return inner
    return None


def _extent(raw: bytes, line: int) -> _Extent:
    around = [each for each in _blocks(raw) if _first(each) <= line <= (each.end_lineno or 0)]
    definitions = [each for each in around if isinstance(each, Definition)]
    if not definitions:
        return _Extent(helper=EVERY_FILE)
    owner, innermost = definitions[-1], around[-1]
    is_test = isinstance(owner, ast.ClassDef) or owner.name.startswith("test")
    is_closed = owner.name.startswith("setUp") and innermost is not owner
    if is_test or is_closed:
        block = innermost if line < innermost.body[0].lineno else owner
        return _Extent(_first(block), block.end_lineno or line)
    if any("autouse" in ast.dump(each) for each in owner.decorator_list):
        return _Extent(helper=EVERY_FILE)
    return _Extent(helper=definitions[0].name)


def _first(node: Definition | ast.With) -> int:
    decorators = [] if isinstance(node, ast.With) else node.decorator_list
    return min(each.lineno for each in (node, *decorators))


@lru_cache(maxsize=4)
def _blocks(raw: bytes) -> list[Definition | ast.With]:
    """The definitions and ``with`` statements, outer ones first."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            nodes: list[ast.AST] = [ast.parse(raw)]
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return []
    for node in nodes:
        nodes += [each for each in ast.iter_child_nodes(node) if not isinstance(each, ast.expr)]
    return [each for each in nodes if isinstance(each, Definition | ast.With)]
