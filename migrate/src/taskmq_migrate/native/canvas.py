"""Find the canvases of a file: signatures, their compositions and their submissions."""

from __future__ import annotations

from dataclasses import dataclass, field

import libcst as cst

from taskmq_migrate.analysis.periodic import adds_periodic_task
from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile

from .flows import Use, call_with, method_call, uses_of

__all__ = [
    "CHORD",
    "KINDS",
    "Canvas",
    "Link",
    "canvases_in",
    "is_canvas",
    "is_of_task",
    "is_pipe",
    "is_signature",
    "kind_of",
    "takes_options",
]

CHORD = ("celery.chord", "celery.canvas.chord")
KINDS = {
    f"{module}.{kind}": kind
    for module in ("celery", "celery.canvas")
    for kind in ("chain", "chord", "group")
}


def is_signature(file: PythonFile, node: cst.CSTNode | None) -> bool:
    """Whether an expression is ``task.s(…)`` or ``task.si(…)``, with options set or not."""
    if not isinstance(node, cst.Call) or not isinstance(node.func, cst.Attribute):
        return False
    if node.func.attr.value == "set":
        return is_signature(file, node.func.value)
    return node.func.attr.value in {"s", "si"} and file.is_task(node.func.value)


def is_of_task(file: PythonFile, call: cst.CSTNode | None) -> bool:
    """Whether the first argument of a call is a task, as in ``signature(task, ...)``."""
    return isinstance(call, cst.Call) and bool(call.args) and file.is_task(call.args[0].value)


def is_canvas(file: PythonFile, node: cst.CSTNode | None) -> bool:
    """Whether an expression is written as a chain, a group or a chord."""
    if isinstance(node, cst.Call):
        return file.is_(node.func, *KINDS)
    return is_pipe(node) and any(
        is_signature(file, each) or is_canvas(file, each) for each in _operands(node)
    )


def kind_of(file: PythonFile, part: cst.BaseExpression) -> str:
    """``chain``, ``chord``, ``group``, ``pipe`` (the operator ``|``), ``set`` or ``signature``."""
    if not isinstance(part, cst.Call):
        return "pipe"
    kinds = [KINDS[name] for name in file.names(part.func) if name in KINDS]
    if kinds:
        return kinds[0]
    is_set = isinstance(part.func, cst.Attribute) and part.func.attr.value == "set"
    return "set" if is_set else "signature"


@dataclass(frozen=True)
class Link:
    """A part flows into the expression ``use``, which ``consumer`` takes. The consumer is ``None``
    if the use is unknown."""

    part: cst.BaseExpression
    use: Use
    consumer: cst.BaseExpression | None


@dataclass(eq=False)
class Canvas:
    """Parts that are connected, so that all of them must be converted together."""

    parts: list[cst.BaseExpression] = field(default_factory=list)
    links: list[Link] = field(default_factory=list)

    def inputs(self, consumer: cst.CSTNode) -> list[Link]:
        return [link for link in self.links if link.consumer is consumer]

    def calls(self) -> list[cst.Call]:
        return [*(each for each in self.parts if isinstance(each, cst.Call)), *self.submissions()]

    def submissions(self) -> list[cst.Call]:
        """The consumers that are not parts."""
        consumers = dict.fromkeys(link.consumer for link in self.links)
        return [each for each in consumers if isinstance(each, cst.Call) and each not in self.parts]


def canvases_in(file: PythonFile) -> list[Canvas]:
    """All canvases, except the signatures that other rules convert as options or schedules."""
    waiting: list[cst.BaseExpression] = [
        call
        for call in file.nodes(cst.Call)
        if (is_canvas(file, call) or is_signature(file, call))
        and not any(takes_options(file, each) for each in file.ancestors(call))
    ]
    owner: dict[cst.CSTNode, Canvas] = {}
    done: set[cst.CSTNode] = set()
    for part in waiting:
        if part in done:
            continue
        done.add(part)
        canvas = owner.setdefault(part, Canvas())
        canvas.parts.append(part)
        for use in uses_of(file, part):
            consumer, is_part = _consumer(file, use)
            canvas.links.append(Link(part, use, consumer))
            if consumer is None:
                continue
            other = owner.setdefault(consumer, canvas)
            if other is not canvas:
                canvas.parts += other.parts
                canvas.links += other.links
                owner.update({node: canvas for node, each in owner.items() if each is other})
            if is_part:
                waiting.append(consumer)
    return list(dict.fromkeys(owner.values()))


def _consumer(file: PythonFile, use: Use) -> tuple[cst.BaseExpression | None, bool]:
    """The expression that consumes a use, and whether it is itself part of a canvas."""
    node, depth = use
    parent, taker = file.parent(node), call_with(file, node)
    if taker is not None and depth in (0, 1) and is_canvas(file, taker):
        return taker, True
    if depth != 0:
        return None, False
    if isinstance(parent, cst.BinaryOperation) and is_pipe(parent):
        return parent, True
    if isinstance(parent, cst.Call):
        return parent, False
    if taker is not None and isinstance(taker.func, cst.Call):
        return (taker if file.is_(taker.func.func, *CHORD) else None), False
    if taker is not None and isinstance(taker.func, cst.Attribute):
        return (taker if taker.func.attr.value == "replace" else None), False
    if isinstance(parent, cst.Attribute) and parent.attr.value in ("delay", "apply_async"):
        deferring = call_with(file, parent)
        if deferring is not None and dotted(deferring.func).endswith("on_commit"):
            return parent, False
    name, call = method_call(file, node) or ("", None)
    return (call if name in ("set", "delay", "apply_async") else None), name == "set"


def is_pipe(node: cst.CSTNode | None) -> bool:
    return isinstance(node, cst.BinaryOperation) and isinstance(node.operator, cst.BitOr)


def _operands(node: cst.CSTNode | None) -> list[cst.BaseExpression]:
    return [node.left, node.right] if isinstance(node, cst.BinaryOperation) else []


def takes_options(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether a node is ``add_periodic_task(...)`` or ``link=...``, which other rules check."""
    if isinstance(node, cst.Arg):
        call = call_with(file, node.value)
        is_sent = call is not None and key_of(call.func) in ("apply_async", "send_task")
        return is_sent and dotted(node.keyword) in ("link", "link_error")
    return isinstance(node, cst.Call) and adds_periodic_task(file, node)
