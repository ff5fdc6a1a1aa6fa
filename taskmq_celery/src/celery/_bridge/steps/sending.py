"""``AsyncResult.signal``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from celery._bridge.engine import engine_for, translated
from taskmq.errors import JobFinished, UnknownJob
from taskmq.frontend.steps import send_signal
from taskmq.transport.to_thread import submit_in_thread

from .journal import check_store
from .signals import has_finished

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["finished_error", "signal_task", "submit_in_thread"]


def signal_task(
    app: Celery,
    task_id: str,
    name: str,
    value: object,
    key: str | None,
    wait: str | None,
    connection: object | None,
) -> None:
    """Send a signal. Raises as `taskmq.Result.signal` does, with kombu's errors for an outage or a
    value that cannot be encoded."""
    with translated():
        engine = engine_for(app)
        check_store(engine.transport, f"signal {name!r} needs")
        try:
            send_signal(
                engine._runtime, task_id, name, value, key=key, wait=wait, connection=connection
            )
        except (JobFinished, UnknownJob):
            if not has_finished(app, task_id):
                raise
            raise finished_error(task_id, name) from None


def finished_error(task_id: str, name: str) -> JobFinished:
    """The error for a signal to a finished task."""
    return JobFinished(f"signal {name!r} was not sent: task {task_id} has finished")
