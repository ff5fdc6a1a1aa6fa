"""``task.apply(…)``: a call that runs in the current thread."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.arguments import Arguments, Parts, comma_separated, spread, spread_keywords
from taskmq_migrate.model import Example, Page, Site, Span, Target
from taskmq_migrate.native.canvas import is_canvas
from taskmq_migrate.native.layout import WIDTH
from taskmq_migrate.native.options import options_of
from taskmq_migrate.native.references import compat_at
from taskmq_migrate.native.signatures import is_signature
from taskmq_migrate.native.wrapping import indent_of, rewritten_call, wrapped_call
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]


class Apply(PythonRule):
    id = "TMQ173"
    title = "task.apply(...) becomes compat.celery_apply(task.call(...))"
    targets = frozenset({Target.NATIVE})
    words = ("elery", ".apply(")
    page = Page(
        why="celery_apply runs the task in the current thread, with its context, hooks and "
        "retries. As in Celery, it uses no broker and serializes nothing.",
        risk="Arguments that do not fit the task raise TypeError at once, instead of giving a "
        "failed result.",
        examples=(
            Example(
                "check.py",
                before="from shop.tasks import order\n\n"
                "print(order.apply((3,), throw=True).get())\n",
                after="from taskmq import compat\n\nfrom shop.tasks import order\n\n"
                "print(compat.celery_apply(order.call(3), throw=True).get())\n",
                others={
                    "shop/tasks.py": "from celery import shared_task\n\n\n"
                    "@shared_task\ndef order(number):\n    return number\n",
                },
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for call in file.nodes(cst.Call):
            method = call.func
            if isinstance(method, cst.Attribute) and method.attr.value == "apply":
                try:
                    yield from _site(file, call, method.value)
                except Unclear as problem:
                    yield file.mark_at(call, f"apply: {problem}")


def _site(file: PythonFile, call: cst.Call, receiver: cst.BaseExpression) -> Iterator[Site]:
    given = Arguments.of(call).named("args", "kwargs")
    throw = given.pop("throw", None) if given else None
    task = _task_of_signature(file, receiver)
    indent = indent_of(file, file.span(call).start) + file.module.default_indent
    work: Parts
    if task is not None and given == {}:
        method = cst.ensure_type(receiver, cst.Call).func
        work = (file.whole(task), ".call", Span(file.span(method).end, file.span(receiver).end))
    elif file.is_task(receiver):
        if given is None:
            raise Unclear("write its arguments out, without * or **")
        arguments = spread(file, given.pop("args", None))
        arguments += spread_keywords(file, given.pop("kwargs", None))[0]
        options = [(f"{name}=", *value) for name, value in options_of(file, given).items()]
        after = (".options(", *comma_separated(options), ")") if options else ()
        callee = (file.whole(receiver), ".call")
        work = wrapped_call(file, callee, arguments, after, indent, WIDTH - len(indent))
    elif is_signature(file, receiver) or is_canvas(file, receiver):
        raise Unclear("submit it inside `with taskmq.testing.eager(app):`")
    else:
        return
    compat, imports = compat_at(file, call)
    last = [("throw=", file.whole(throw))] if throw is not None else []
    parts = rewritten_call(file, call, (f"{compat}.celery_apply",), [work, *last])
    edit = file.replace(file.span(call), *parts)
    yield file.convert_at(call, "a call in this thread", edit, imports=imports)


def _task_of_signature(file: PythonFile, node: cst.BaseExpression) -> cst.BaseExpression | None:
    """The task in ``task.s(…)`` or ``task.si(…)``."""
    method = node.func if isinstance(node, cst.Call) else None
    if isinstance(method, cst.Attribute) and method.attr.value in ("s", "si"):
        return method.value if file.is_task(method.value) else None
    return None


RULE = Apply()
