"""Tests that expect ``delay()`` itself to raise the task's exception."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, Page, Site, Target
from taskmq_migrate.native.handles import handles_in
from taskmq_migrate.native.references import compat_at
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]

TASKS = (
    "from celery import shared_task\n\n\n@shared_task\ndef send(to):\n    raise ValueError(to)\n"
)


class ErrorsOfJobs(PythonRule):
    id = "TMQ171"
    title = "a test that expects a job's exception asks for its result"
    targets = frozenset({Target.NATIVE})
    words = ("elery", "taskmq", ".delay(", "apply_async", "AsyncResult")
    page = Page(
        why="With task_eager_propagates, Celery's delay() raises the task's exception. A native "
        "submit never does; compat.celery_result(handle).get() raises it.",
        risk="The exception is rebuilt from its class and arguments, as Celery does for a result.",
        examples=(
            Example(
                "test_send.py",
                before="import pytest\nfrom shop.tasks import send\n\n\n"
                "def test_send():\n    with pytest.raises(ValueError):\n"
                '        send.delay("nobody")\n',
                after="import pytest\nfrom taskmq import compat\nfrom shop.tasks import send\n\n\n"
                "def test_send():\n    with pytest.raises(ValueError):\n"
                '        compat.celery_result(send.delay("nobody")).get()\n',
                others={"shop/tasks.py": TASKS},
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for block in file.nodes(cst.With):
            expects = any(_expects_exception(file, item.item) for item in block.items)
            call = _last_value(block) if expects else None
            if isinstance(call, cst.Call) and call in handles_in(file):
                compat, imports = compat_at(file, call)
                span = file.span(call)
                edit = file.replace(span, f"{compat}.celery_result(", span, ").get()")
                yield file.convert_at(call, "the error of a job", edit, imports=imports)


def _expects_exception(file: PythonFile, node: cst.BaseExpression) -> bool:
    return isinstance(node, cst.Call) and (
        file.is_(node.func, "pytest.raises") or dotted(node.func).startswith("self.assertRaises")
    )


def _last_value(block: cst.With) -> cst.BaseExpression | None:
    last: cst.CSTNode = block.body.body[-1]
    if isinstance(last, cst.SimpleStatementLine):
        last = last.body[-1]
    return last.value if isinstance(last, cst.Expr | cst.Assign) else None


RULE = ErrorsOfJobs()
