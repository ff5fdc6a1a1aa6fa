"""Celery's ``Retry`` where a handler catches it, a mock raises it or a test expects it."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule
from taskmq_migrate.text.kinds import is_test_file

RUNS_A_JOB = (".delay", ".apply", ".submit", "celery_apply")
EAGER = "an eager native job runs all of its retries; call the task directly, and expect its error"


class RetryException(PythonRule):
    id = "TMQ175"
    title = "Retry becomes compat.RetryRequested"
    words = ("elery",)
    page = Page(
        why="In a converted app, the retry of a directly called task raises its error, or else "
        "compat.RetryRequested.",
        risk="None. A test that expects Retry from an eager job is marked.",
        examples=(
            Example(
                "test_send.py",
                before="from celery.exceptions import Retry\n\nretry.side_effect = Retry()\n",
                after="from taskmq.compat import RetryRequested\n\n"
                "retry.side_effect = RetryRequested()\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.references() if "Retry" in file.text else ():
            if file.is_(node, "celery.exceptions.Retry"):
                yield from _retry(file, node)


def _retry(file: PythonFile, node: cst.BaseExpression) -> Iterator[Site]:
    """TMQ190 marks the other uses."""
    parent, handler = file.parent(node), file.enclosing(node, cst.ExceptHandler)
    is_caught = handler is not None and handler.type in (node, *file.ancestors(node))
    has_options = isinstance(parent, cst.Call) and Arguments.of(parent).keywords
    if not is_caught and (has_options or not is_test_file(file.path)):
        return
    code = file.code(file.enclosing(node, cst.Decorator) or file.statement(node))
    if not is_caught and any(each in code for each in RUNS_A_JOB) and ".retry" not in file.text:
        yield file.mark_at(node, EAGER)
        return
    text, imports = file.import_as("taskmq.compat.RetryRequested", node)
    yield file.convert_at(node, "a retry", file.swap(node, text), imports=imports, released=(node,))


RULE = RetryException()
