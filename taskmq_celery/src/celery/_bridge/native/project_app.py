"""Find the Celery app that a converted project keeps for its libraries' tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from taskmq.compat import ConvertedApp
from taskmq.frontend.tasks import adopter

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["ProvidesCurrentApp", "current_celery_app"]


class ProvidesCurrentApp:
    """A ``ConvertedApp.celery_messages`` whose Celery app serves as ``celery.current_app``."""

    celery: Celery


def current_celery_app() -> Celery | None:
    """The Celery app of the process's `ConvertedApp`, if it has one."""
    app = adopter()
    messages: object = app.celery_messages if isinstance(app, ConvertedApp) else None
    return messages.celery if isinstance(messages, ProvidesCurrentApp) else None
