"""The results of ``delay()`` as a step's value. See `FrontEnd.handle_state`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery.result import ResultBase, result_from_tuple
from taskmq import Result

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["handle_from", "handle_state"]


def handle_state(value: Any) -> list[Any] | None:
    if isinstance(value, ResultBase) and hasattr(value, "as_tuple"):
        return ["celery", value.as_tuple()]
    is_hosted = isinstance(value, Result) and hasattr(value.app, "celery_app")
    return ["job", value.id] if is_hosted else None


def handle_from(app: Celery, state: list[Any]) -> object:
    kind, data = state
    return result_from_tuple(data, app) if kind == "celery" else app.engine.result(data)
