"""Mark the calls of ``self.retry`` that a converted app does not reproduce."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, is_literal
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.bodies import task_members
from taskmq_migrate.native.taskoptions import unpacked
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

PARAMETERS = ("args", "kwargs", "exc", "throw", "eta", "countdown", "max_retries")
"""What ``retry`` of a converted task takes."""
NO_OPTIONS = "a converted retry is the same job; remove its options, and write the rest as keywords"
CATCH_RETRY = frozenset({"", "BaseException", "Exception", "Retry", "RetryRequested"})
CAUGHT = (
    "the task goes on after this retry, and Celery also reports how that attempt ends; "
    "raise the retry, outside of any try that catches it"
)


class SelfRetry(PythonRule):
    id = "TMQ111"
    title = "retries that a converted app does not reproduce are marked"
    words = ("elery", "taskmq", ".retry(")
    page = Page(
        why="self.retry(...) stays as it is. After the last step, a retry is the same job, so it "
        "cannot have new options, and it ends the attempt.",
        risk="A helper that gets the task is checked only if it uses it as only a task can be.",
        examples=(
            Example(
                "tasks.py",
                after="from celery import shared_task\n\n\n"
                "@shared_task(bind=True)\ndef fetch(self, page):\n"
                f"    # TODO(taskmq-migrate TMQ111): {NO_OPTIONS}\n"
                '    raise self.retry(queue="slow")\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for _, node in task_members(file):
            call = file.parent(node)
            if node.attr.value != "retry" or not isinstance(call, cst.Call):
                continue
            keywords = [
                (each.keyword, each.value) for each in call.args if each.keyword or each.star
            ]
            try:
                given = dict(zip(PARAMETERS, Arguments.of(call).positional, strict=False))
                given |= unpacked(file, keywords)
            except Unclear:
                yield file.mark_at(call, NO_OPTIONS)
                continue
            names = {name for name, value in given.items() if not is_literal(value, "None")}
            if not names.issubset(PARAMETERS):
                yield file.mark_at(call, NO_OPTIONS)
            elif any(map(_catches_retry, _handlers_around(file, call))) or (
                "throw" in names and not is_literal(given["throw"], "True")
            ):
                yield file.mark_at(call, CAUGHT)


def _handlers_around(file: PythonFile, call: cst.Call) -> list[cst.ExceptHandler]:
    """The function's handlers around a call, up to one that lets a retry pass."""
    found: list[cst.ExceptHandler] = []
    inside: cst.CSTNode = call
    for around in takewhile(
        lambda each: not isinstance(each, cst.FunctionDef), file.ancestors(call)
    ):
        handlers = around.handlers if isinstance(around, cst.Try) and inside is around.body else ()
        found += takewhile(
            lambda each: not (_catches_retry(each) and _ends_by_reraising(each)), handlers
        )
        inside = around
    return found


def _catches_retry(handler: cst.ExceptHandler) -> bool:
    kinds = handler.type.elements if isinstance(handler.type, cst.Tuple) else ()
    names = {dotted(each.value) for each in kinds} or {dotted(handler.type)}
    return any(each.rpartition(".")[2] in CATCH_RETRY for each in names)


def _ends_by_reraising(handler: cst.ExceptHandler) -> bool:
    line = handler.body.body[-1]
    raised = line.body[0] if isinstance(line, cst.SimpleStatementLine) else line
    if not isinstance(raised, cst.Raise) or raised.cause is not None:
        return False
    name = handler.name.name if handler.name is not None else None
    return raised.exc is None or (name is not None and dotted(raised.exc) == dotted(name))


RULE = SelfRetry()
