"""Run the jobs that Celery left in an app's broker (``Config.drain_celery``)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Protocol, TypeVar

if TYPE_CHECKING:
    from taskmq.jobs.envelope import Envelope
    from taskmq.transport import Transport

__all__ = ["ForeignJobs"]

T_co = TypeVar("T_co", covariant=True)


class ForeignJobs(Protocol[T_co]):
    """Jobs that another front end wrote, and that need its code to run."""

    def prepare(self) -> None:
        """Get ready to run jobs. It is called after the app has imported its tasks."""

    def open_transport(self) -> Transport | None:
        """The app's store together with the front end's queues; ``None`` if it has none there."""

    def task_for(self, envelope: Envelope) -> T_co | None:
        """The task that runs a foreign job; ``None`` for a native job."""

    def last_runs(self, beat_file: str) -> Mapping[str, float]:
        """When the front end's scheduler last ran the app's schedules, as epoch seconds by name."""
