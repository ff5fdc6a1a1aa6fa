"""Mark the attributes of a result that only Celery has."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.annotations import RESULT_CLASSES
from taskmq_migrate.native.canvas import is_signature
from taskmq_migrate.native.flows import call_with, is_only_shown, uses_of
from taskmq_migrate.native.options import options_of
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule
from taskmq_migrate.text.kinds import is_test_file

MAKERS = (*RESULT_CLASSES, "taskmq.compat.AsyncResult", "taskmq.compat.celery_result")
METHODS = ("AsyncResult", "apply_async", "delay", "send_task")
NO_RELATIVES = "a converted result lists no other job; let the task return the ids that are needed"
LEAVES = (
    "this result leaves its function, and other code reads children or the like, which a "
    "converted result lacks; pass its id instead"
)
OWN_ID = "task_id: a job gets another id while this one is in use; make a new id each time"
SENDS = re.compile(r"(?s)(?!super\b).*\.(?:apply_async\w*|send_task)")
INSPECTS = ("builtins.getattr", "builtins.isinstance")
MISSING = {
    **dict.fromkeys(("children", "collect", "get_leaf", "graph", "iterdeps"), NO_RELATIVES),
    **dict.fromkeys(("parent", "build_graph"), NO_RELATIVES),
    **dict.fromkeys(("as_tuple", "save"), "keep each job's id, and read it with AsyncResult(id)"),
    **dict.fromkeys(("backend", "_get_task_meta"), "read state, result and traceback instead"),
    "then": "make the follow-up job a step of a chain",
}


class ResultUses(PythonRule):
    id = "TMQ142"
    title = "attributes of a result that only Celery has are marked"
    words = ("elery", "taskmq")
    page = Page(
        why="In a converted app, delay, apply_async and AsyncResult give Celery's view of a "
        "result, with its state names and the task's own exception. It lacks related results.",
        risk="A result that leaves its function is marked if any code reads such an attribute.",
        examples=(
            Example(
                "views.py",
                after="from jobs import send\n\njob = send.delay()\n"
                f"# TODO(taskmq-migrate TMQ142): children: {NO_RELATIVES}\nprint(job.children)\n",
                others={
                    "jobs.py": "from celery import shared_task\n\n\n@shared_task\ndef send(): ...\n"
                },
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        results = [call for call in file.nodes(cst.Call) if _makes_result(file, call.func)]
        for node in dict.fromkeys(node for each in results for node, _ in uses_of(file, each)):
            use = file.parent(node)
            if isinstance(use, cst.Attribute):
                if (name := use.attr.value) in MISSING:
                    yield file.mark_at(use, f"{name}: {MISSING[name]}")
            elif "related results" in file.facts.features and _leaves(file, node):
                yield file.mark_at(node, LEAVES)
        for call in file.nodes(cst.Call) if "task_id" in file.text else ():
            given, code = Arguments.of(call).keywords, file.code(call.func)
            try:
                if "task_id" in given and (SENDS.fullmatch(code) or is_signature(file, call)):
                    options_of(file, {"task_id": given["task_id"]})
            except Unclear:
                yield file.mark_at(call, OWN_ID)


def _leaves(file: PythonFile, node: cst.BaseExpression) -> bool:
    """Whether other code of the project may get a value. A test only gives it to its mocks."""
    if is_test_file(file.path):
        return False
    call = call_with(file, node)
    if call is not None:
        return not is_only_shown(file, node) and not file.is_(call.func, *INSPECTS)
    return isinstance(file.parent(node), cst.Return | cst.Yield | cst.Assign | cst.DictElement)


def _makes_result(file: PythonFile, callee: cst.BaseExpression) -> bool:
    if file.is_(callee, *MAKERS):
        return True
    if not isinstance(callee, cst.Attribute) or callee.attr.value not in METHODS:
        return False
    return file.is_task(callee.value) or file.is_app(callee.value)


RULE = ResultUses()
