"""Format the death of a child process as Celery's ``WorkerLostError`` message."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from billiard.exceptions import WorkerLostError

if TYPE_CHECKING:
    from taskmq import TaskContext

__all__ = ["lost_error", "worker_lost_message"]

EXIT_PATTERN = re.compile(r"(signal \d+(?: \(\w+\))?)|exit code (-?\d+)")
"""Matches the text of `taskmq.errors.WorkerLost`."""


def worker_lost_message(detail: object) -> str:
    """Convert the engine's description of a dead child to Celery's wording.

    >>> worker_lost_message("child 12 was killed by signal 9 (SIGKILL)")
    'Worker exited prematurely: signal 9 (SIGKILL)'
    >>> worker_lost_message("child 12 ended with exit code 1")
    'Worker exited prematurely: exitcode 1'
    """
    found = EXIT_PATTERN.search(str(detail))
    if found is None:
        return f"Worker exited prematurely: {detail}"
    return f"Worker exited prematurely: {found[1] or f'exitcode {found[2]}'}"


def lost_error(detail: object, ctx: TaskContext) -> Exception:
    """Convert the engine's report of a dead child to Celery's ``WorkerLostError``."""
    error: Exception = WorkerLostError(f"{worker_lost_message(detail)} Job: {ctx.id}.")
    return error
