"""Mark the members of a task that a converted app lacks."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.bodies import own_task
from taskmq_migrate.native.taskattributes import (
    CELERY_SETTINGS,
    OF_CELERY,
    OF_CONVERTED,
    OF_NATIVE,
)
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

MISSING = OF_CELERY - OF_CONVERTED - OF_NATIVE
NO_ATTRIBUTE = "a converted task has no such attribute; replace this use"
NOT_ASSIGNED = (
    "a converted task's options are not assigned; pass this one to its decorator, in celery={...}"
)


class TaskUses(PythonRule):
    id = "TMQ122"
    title = "members of a task that only Celery has are marked"
    is_fallback = True
    words = ("elery", "taskmq")
    page = Page(
        why="The tasks of a converted app have Celery's common members, such as apply_async, so a "
        "task may be passed on, stored or mocked. Any other is marked where the task is named.",
        risk="Through a variable, such a member raises AttributeError at run time.",
        examples=(
            Example(
                "later.py",
                after="from jobs import send\n\n"
                f"# TODO(taskmq-migrate TMQ122): backend: {NO_ATTRIBUTE}\n"
                "send.backend.forget(key)\n",
                others={
                    "jobs.py": "from celery import shared_task\n\n\n@shared_task\ndef send(): ...\n"
                },
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.nodes(cst.Attribute):
            name = node.attr.value
            if name not in OF_CELERY or file.enclosing(node, cst.ImportAlias) is not None:
                continue
            if own_task(file, node) or not file.is_task(node.value):
                continue
            is_option = name in CELERY_SETTINGS or name not in OF_CONVERTED
            if is_option and isinstance(file.parent(node), cst.AssignTarget):
                yield file.mark_at(node, f"{name}: {NOT_ASSIGNED}")
            elif name in MISSING:
                yield file.mark_at(node, f"{name}: {NO_ATTRIBUTE}")


RULE = TaskUses()
