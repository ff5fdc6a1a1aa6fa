"""The task ``celery.chord_unlock``: retry until a chord's header is done, then send its body."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from celery._bridge.execution.outcomes import continue_canvas
from celery.canvas import maybe_signature
from celery.exceptions import ChordError, MaxRetriesExceededError
from celery.result import result_from_tuple

__all__ = ("unlock",)


def unlock(
    task: Any,
    group_id: str,
    callback: Any,
    interval: float | None = None,
    max_retries: int | None = None,
    result: Iterable[Any] = (),
    **options: Any,
) -> None:
    """The parameters after ``task`` are the arguments in Celery's message."""
    app, request = task.app, task.request
    body = maybe_signature(callback, app=app)
    parts = app.GroupResult(group_id, [result_from_tuple(each, app) for each in result])
    if continue_canvas(request, parts.ready):
        continue_canvas(request, lambda: app.backend._run_body(body, parts))
        return
    exchange_type = options.get("_chord_unlock_exchange_type")
    routing = {"exchange_type": exchange_type} if exchange_type else {}
    try:
        raise task.retry(countdown=interval, max_retries=max_retries, **routing)
    except MaxRetriesExceededError:
        error = ChordError(f"Header {group_id} is unfinished after {request.retries + 1} checks")
        continue_canvas(request, lambda: app.backend.chord_error_from_stack(body, error))
        app.backend._close_chord(parts)
        raise
