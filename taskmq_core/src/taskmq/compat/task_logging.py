"""Task loggers with a common parent, and a formatter that names the running job."""

from __future__ import annotations

import logging
from typing import Any

from taskmq import Task, current_task

__all__ = ["TASK_LOGGER", "TaskFormatter", "get_current_task", "get_task_logger"]

TASK_LOGGER = "taskmq.task"
"""The parent of all task loggers, including those of ``ctx.log``."""
NO_TASK = "???"


def get_task_logger(name: str) -> logging.Logger:
    """A logger whose records go to the handlers of ``taskmq.task``."""
    logger, parent = logging.getLogger(name), logging.getLogger(TASK_LOGGER)
    if logger not in (parent, logging.getLogger("taskmq"), logging.getLogger()):
        logger.parent = parent
    return logger


class TaskFormatter(logging.Formatter):
    """A formatter that knows ``%(task_id)s`` and ``%(task_name)s``. It never adds colors."""

    def __init__(
        self, fmt: str | None = None, use_color: bool = True, datefmt: str | None = None
    ) -> None:
        super().__init__(fmt, datefmt)

    def format(self, record: logging.LogRecord) -> str:
        fields = vars(record)
        if (job := current_task(None)) is not None:
            fields.update(task_id=job.id, task_name=job.task)
        for name in ("task_id", "task_name"):
            fields.setdefault(name, NO_TASK)
        return super().format(record)


def get_current_task() -> Task[..., Any] | None:
    """The task of the running job, or ``None``. Log formatters use it."""
    job = current_task(None)
    return None if job is None else job.app.tasks.find(job.task)
