"""Submit a job under an id that an earlier job may have had."""

from __future__ import annotations

from typing import TypeVar

from taskmq.call import Call
from taskmq.result import Result

__all__ = ["celery_submit"]

R = TypeVar("R")


def celery_submit(call: Call[R], *, task_id: str | None) -> Result[R]:
    """Submit a call that always runs, as ``apply_async(task_id=...)`` does. A native job is dropped
    if its id exists.

    A finished job with that id is replaced. While it is unfinished, the call gets a new id.

    >>> celery_submit(export.call(7), task_id="export-7")
    """
    if not task_id:
        return call.submit()
    named = call.options(id=str(task_id))
    result = named.submit()
    if not result.created and result.forget():
        result = named.submit()
    return result if result.created else call.submit()
