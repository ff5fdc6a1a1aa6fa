"""Replace Celery's types in annotations."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, NewImport, Page, Site, Target
from taskmq_migrate.native.annotations import annotation_type
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]


class Annotations(PythonRule):
    id = "TMQ119"
    title = "Celery's types in annotations are replaced"
    targets = frozenset({Target.NATIVE})
    words = ("elery", "kombu", "billiard")
    page = Page(
        why="An annotation does not need Celery at run time, but its import does. Task becomes "
        "taskmq.Task, and a type without a counterpart becomes Any.",
        risk="A type checker no longer checks the uses of a value that is annotated as Any.",
        examples=(
            Example(
                "helpers.py",
                before="from celery import Task\nfrom celery.worker.request import Request\n\n\n"
                "def describe(task: Task, request: Request | None): ...\n",
                after="from typing import Any\n\nimport taskmq\n\n\n"
                "def describe(task: taskmq.Task, request: Any | None): ...\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.references() if file.nodes(cst.Annotation) else ():
            full = annotation_type(file, node)
            if full is None or file.enclosing(node, cst.Annotation) is None:
                continue
            text, imports = file.import_as(full, node)
            if imports and imports[0].alias:
                text, imports = full, (NewImport(imports[0].module),)
            parent = file.parent(node)
            has_parameters = isinstance(parent, cst.Subscript) and parent.value is node
            edit = file.swap(parent if parent and has_parameters else node, text)
            yield file.convert_at(node, "a type", edit, imports=imports, released=(node,))


RULE = Annotations()
