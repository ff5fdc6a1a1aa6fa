"""Run the jobs that Celery left in an app's Redis (``Config.drain_celery``)."""

from __future__ import annotations

import logging
from importlib import import_module
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.envelope import Envelope
    from taskmq.tasks import Task
    from taskmq.transport import Transport

__all__ = ["ForeignJobs", "celery_jobs"]

logger = logging.getLogger("taskmq.worker")

PROVIDER = "taskmq_celery.native.drain"


class ForeignJobs(Protocol):
    """Jobs that another front end wrote, and that need its code to run."""

    def open_transport(self) -> Transport | None:
        """The app's store together with the front end's queues; ``None`` if it has none there."""

    def task_for(self, envelope: Envelope) -> Task[..., Any] | None:
        """The task that runs a foreign job; ``None`` for a native job."""


def celery_jobs(app: App) -> ForeignJobs | None:
    """Celery's jobs for ``app``; ``None``, with a warning, if the package is not installed."""
    try:
        jobs: ForeignJobs = import_module(PROVIDER).CeleryJobs(app)
    except ImportError as error:
        logger.warning(
            "drain_celery is set, but taskmq's celery package cannot be imported (%s). Celery "
            "messages stay in their queues: install the package, or remove the setting",
            error,
        )
        return None
    return jobs
