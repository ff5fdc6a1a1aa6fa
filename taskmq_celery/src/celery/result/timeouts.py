"""The meaning of ``timeout=0``: no limit in Celery 5.6, and a single read in 5.7."""

from __future__ import annotations

from typing import Any

from celery._state import app_or_default
from taskmq.base.celery.releases import Choice, follows_5_6

__all__ = ("effective_timeout",)


def effective_timeout(owner: Any, timeout: float | None) -> float | None:
    """A caller's timeout for a result or backend; ``None`` if it means no limit."""
    if timeout == 0 and follows_5_6(app_or_default(owner.app).conf, Choice.ZERO_TIMEOUT):
        return None
    return timeout
