"""The types that replace Celery's in annotations."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.index.facts import APP_CLASSES, TASK_CLASSES
from taskmq_migrate.parsing.pythonfile import PythonFile

from .handles import CLASSES

__all__ = ["annotation_type"]

CONVERTED_ELSEWHERE = frozenset({*APP_CLASSES, *CLASSES})
PACKAGES = ("billiard.", "celery.", "kombu.")
NOT_TYPES = ("celery.states", "celery.exceptions", "billiard.exceptions")


def annotation_type(file: PythonFile, node: cst.CSTNode) -> str | None:
    """The full name of the replacement, if an expression names one of Celery's types."""
    if file.is_(node, *TASK_CLASSES):
        return "taskmq.Task"
    names = file.names(node)
    if len(names) != 1 or names <= CONVERTED_ELSEWHERE or min(names).startswith(NOT_TYPES):
        return None
    return "typing.Any" if min(names).startswith(PACKAGES) else None
