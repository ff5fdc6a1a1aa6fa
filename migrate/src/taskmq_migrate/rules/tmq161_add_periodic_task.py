"""Mark the calls of ``add_periodic_task`` that a converted app refuses."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.periodic import adds_periodic_task, task_argument
from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.canvas import KINDS
from taskmq_migrate.native.schedules import check_options
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

PARAMETERS = frozenset({"args", "kwargs", "name", "schedule", "sig"})
ONE_TASK = "pass one task, with args= and kwargs=; for a canvas, schedule a task that starts it"
HEAD = "from shop.app import app, check\n\n"


class AddPeriodicTask(PythonRule):
    id = "TMQ161"
    title = "add_periodic_task(...) with a canvas or an unknown option is marked"
    words = ("add_periodic_task",)
    page = Page(
        why="A converted app has add_periodic_task, on_after_configure and on_after_finalize, so "
        "signatures, loops and computed schedules stay as they are. Entries keep their names.",
        risk="Receivers run when a worker or the scheduler starts, or at the first submit. Celery "
        "skips a receiver if the app's own module has read app.conf before connecting it; a "
        "converted app calls it. `taskmq-migrate verify` shows the additional schedules.",
        examples=(
            Example(
                "app.py",
                after=f"{HEAD}# TODO(taskmq-migrate TMQ161): add_periodic_task: {ONE_TASK}\n"
                "app.add_periodic_task(60, check.s() | check.s())\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for call in file.nodes(cst.Call) if "add_periodic_task" in file.text else ():
            if adds_periodic_task(file, call):
                try:
                    _check(file, call)
                    yield from _by_name(file, task_argument(call))
                except Unclear as problem:
                    yield file.mark_at(call, f"add_periodic_task: {problem}")


def _check(file: PythonFile, call: cst.Call) -> None:
    options, task = set(Arguments.of(call).keywords), task_argument(call)
    while isinstance(task, cst.Call) and isinstance(method := task.func, cst.Attribute):
        if method.attr.value != "set":
            break
        options |= Arguments.of(task).keywords.keys()
        task = method.value
    check_options(options - PARAMETERS)
    if isinstance(task, cst.BinaryOperation) or (
        isinstance(task, cst.Call) and file.is_(task.func, *KINDS)
    ):
        raise Unclear(ONE_TASK)


def _by_name(file: PythonFile, task: cst.BaseExpression | None) -> Iterator[Site]:
    """The name alone in place of ``signature(name)``."""
    if isinstance(task, cst.Call) and key_of(task.func) == "signature" and len(task.args) == 1:
        name = task.args[0].value
        if literal_text(name):
            released = (task.func,) if file.is_(task.func, "celery.signature") else ()
            yield file.convert_at(task, "a task's name", file.swap(task, name), released=released)


RULE = AddPeriodicTask()
