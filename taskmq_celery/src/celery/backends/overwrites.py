"""Whether a write replaces a stored success, on the backends where Celery 5.6 allows that: SQL
databases, MongoDB and Cassandra."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from celery import states
from celery._state import get_current_task
from taskmq.base.celery.releases import Choice, follows_5_6

__all__ = ("SuccessOverwrites", "replaces_success")


class SuccessOverwrites:
    """Marks those backends for readers, which then expect other states after a success."""

    app: Any

    @property
    def _replaces_successes(self) -> bool:
        return follows_5_6(self.app.conf, Choice.RESULT_OVERWRITE)


def replaces_success(conf: Any, state: str | None, request: Any) -> bool:
    """Whether to write ``state`` although the task has succeeded."""
    return follows_5_6(conf, Choice.RESULT_OVERWRITE) and not _would_lose_success(state, request)


def _would_lose_success(state: str | None, request: Any) -> bool:
    """Whether a redelivery is writing. The program did not ask for that run, so it must not undo
    the success of this task, or of a later step of its chain."""
    running = getattr(get_current_task(), "request", None)
    return state != states.SUCCESS and (_is_redelivery(request) or _is_redelivery(running))


def _is_redelivery(request: Any) -> bool:
    info = getattr(request, "delivery_info", None)
    return isinstance(info, Mapping) and bool(info.get("redelivered"))
