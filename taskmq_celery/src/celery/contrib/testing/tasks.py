"""The task that checks whether a test worker is running."""

from __future__ import annotations

from celery import shared_task

__all__ = ("PING", "ping")

PING = "celery.ping"


@shared_task(name=PING)  # type: ignore[untyped-decorator]  # as in Celery
def ping() -> str:
    """Return ``"pong"``."""
    return "pong"
