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

SAME_ARGUMENTS = "a native job is retried with the same arguments; submit a new job instead"
WHY_NOT = {"args": SAME_ARGUMENTS, "kwargs": SAME_ARGUMENTS}
PARAMETERS = ("args", "kwargs", "exc", "throw", "eta", "countdown", "max_retries")
AT_RUN_TIME = frozenset(PARAMETERS[2:])
"""The keywords that ``retry`` of a converted task takes."""
BY_KEYWORD = "pass only exc=, countdown= and max_retries= to retry, as keywords"
CATCH_RETRY = frozenset({"", "BaseException", "Exception", "Retry", "RetryRequested"})
CAUGHT = (
    "a handler around this call catches Celery's Retry, and would no longer run for it; "
    "move the call out of the try"
)


class SelfRetry(PythonRule):
    id = "TMQ111"
    title = "retries that a converted app does not reproduce are marked"
    words = ("elery", "taskmq", ".retry(")
    page = Page(
        why="self.retry(...) stays as it is. After the last step, a retry is the same job, so it "
        "cannot have new arguments or options.",
        risk="A helper that gets the task is checked only if it uses it as only a task can be.",
        examples=(
            Example(
                "tasks.py",
                after="from celery import shared_task\n\n\n"
                "@shared_task(bind=True)\ndef fetch(self, page):\n"
                f"    # TODO(taskmq-migrate TMQ111): args: {SAME_ARGUMENTS}\n"
                "    raise self.retry(args=[page + 1])\n",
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
                yield file.mark_at(call, BY_KEYWORD)
                continue
            names = {name for name, value in given.items() if not is_literal(value, "None")}
            if others := names - AT_RUN_TIME:
                yield file.mark_at(call, f"{min(others)}: {WHY_NOT.get(min(others), BY_KEYWORD)}")
            elif any(map(_catches_retry, _handlers_around(file, call))):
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
            lambda each: not (_catches_retry(each) and _only_reraises(each)), handlers
        )
        inside = around
    return found


def _catches_retry(handler: cst.ExceptHandler) -> bool:
    kinds = handler.type.elements if isinstance(handler.type, cst.Tuple) else ()
    names = {dotted(each.value) for each in kinds} or {dotted(handler.type)}
    return any(each.rpartition(".")[2] in CATCH_RETRY for each in names)


def _only_reraises(handler: cst.ExceptHandler) -> bool:
    line, *others = handler.body.body
    raised = line.body[0] if isinstance(line, cst.SimpleStatementLine) else line
    if others or not isinstance(raised, cst.Raise) or raised.cause is not None:
        return False
    name = handler.name.name if handler.name is not None else None
    return raised.exc is None or (name is not None and dotted(raised.exc) == dotted(name))


RULE = SelfRetry()
