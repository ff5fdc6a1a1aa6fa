"""Read the outcome of a task from its `TaskResult`."""

from __future__ import annotations

import json
from typing import Any

from taskmq.compat import EXCEPTION_STATES, PENDING
from taskmq.compat.celery_messages import StoredOutcome
from taskmq.compat.exceptions import rebuild
from taskmq.records import Failure

from .models import TaskResult

__all__ = ["stored_outcome"]


def stored_outcome(task_id: str) -> StoredOutcome | None:
    """``None`` if the task has no row, or has not started."""
    row = TaskResult.objects.filter(task_id=task_id).exclude(status=PENDING).first()
    if row is None:
        return None
    value = json.loads(row.result) if row.result and "json" in row.content_type else None
    if row.status in EXCEPTION_STATES and isinstance(value, dict):
        value = _exception(value)
    return StoredOutcome(row.status, value, row.traceback)


def _exception(stored: dict[str, Any]) -> Exception:
    args = stored.get("exc_message", ())
    args = args if isinstance(args, list | tuple) else [args]
    kind = f"{stored.get('exc_module') or 'builtins'}.{stored.get('exc_type') or 'Exception'}"
    return rebuild(Failure(type=kind, args=tuple(map(repr, args))))
