"""Schedules that another scheduler runs, such as the entries of Celery's beat."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol, runtime_checkable

__all__ = ["ExternalSchedule", "ExternalSchedules"]


@dataclass(frozen=True)
class ExternalSchedule:
    """Instants are epoch seconds, or ``None`` if they are unknown."""

    name: str
    task: str
    rule: str
    next_run_at: float | None
    last_run_at: float | None
    state: str = "active"
    """``active``, ``inactive``, ``broken``, or ``beat`` if Celery beat runs it."""
    detail: str = ""
    """What runs it and where to change it, or why it is broken."""


@runtime_checkable
class ExternalSchedules(Protocol):
    def all(self) -> list[ExternalSchedule]:
        """Every schedule, by name."""

    def run(self, name: str) -> str:
        """Submit an extra run and return its job id. Raises `UnknownSchedule`."""
