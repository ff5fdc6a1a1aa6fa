"""`ScheduleSource`: scheduled work whose definition is outside the job store."""

from __future__ import annotations

from typing import Protocol

__all__ = ["ScheduleSource"]


class ScheduleSource(Protocol):
    """Polled by one of the schedulers whose app lists it in ``schedule_sources``."""

    name: str

    def poll(self, now: float) -> float:
        """Do what is due at ``now``, and return the seconds until the next poll. It must be
        idempotent: it is repeated after an exception or a change of leader."""

    def close(self) -> None:
        """Release the resources of the polling thread."""
