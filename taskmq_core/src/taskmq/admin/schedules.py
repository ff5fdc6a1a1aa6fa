"""Schedules that another scheduler runs, such as the entries of Celery's beat."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

__all__ = ["ExternalSchedule", "ExternalSchedules", "external_schedules"]


@dataclass(frozen=True)
class ExternalSchedule:
    """Instants are epoch seconds, or ``None`` if they are unknown."""

    name: str
    task: str
    rule: str
    next_run_at: float | None
    last_run_at: float | None


class ExternalSchedules(Protocol):
    def all(self) -> list[ExternalSchedule]:
        """Every schedule, by name."""

    def run(self, name: str) -> str:
        """Submit an extra run and return its job id. Raises `UnknownSchedule`."""


def external_schedules(app: object) -> ExternalSchedules | None:
    """The result of the app's optional ``external_schedules`` method."""
    method = getattr(app, "external_schedules", None)
    found: ExternalSchedules | None = None if method is None else method()
    return found
