"""Celery's loggers in a ``dictConfig`` dictionary."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

LOGGERS = {
    "celery": "taskmq",
    "celery.app.trace": "taskmq.jobs",
    "celery.beat": "taskmq.scheduler",
    "celery.task": "taskmq.task",
    "celery.worker": "taskmq.worker",
}


class LoggerNames(PythonRule):
    id = "TMQ184"
    title = "logging configuration for Celery's loggers is copied for taskmq's"
    words = ('"celery', "'celery")
    page = Page(
        why="Native workers log below the name taskmq, so handlers and levels for Celery's loggers "
        "no longer apply to them. The entry stays, because the project may use that name itself.",
        risk="The messages have other texts.",
        examples=(
            Example(
                "settings.py",
                before='LOGGING = {"loggers": {"celery": TO_FILE}}\n',
                after='LOGGING = {"loggers": {"taskmq": TO_FILE, "celery": TO_FILE}}\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for section in file.nodes(cst.DictElement):
            if literal_text(section.key) != "loggers" or not isinstance(section.value, cst.Dict):
                continue
            entries = [each for each in section.value.elements if isinstance(each, cst.DictElement)]
            keys = {literal_text(each.key): each for each in entries}
            for old, new in LOGGERS.items():
                if old in keys and new not in keys:
                    start = file.span(keys[old]).start
                    before = file.text[file.line_start(start) : start]
                    gap = " " if before.strip() else file.newline + before
                    edit = file.insert(start, f'"{new}": {file.code(keys[old].value)},{gap}')
                    yield file.convert_at(keys[old], f"native workers log to {new}", edit)


RULE = LoggerNames()
