"""Schedules that another scheduler runs, such as the entries of Celery's beat."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol, runtime_checkable

__all__ = ["ExternalSchedule", "ExternalSchedules", "external_schedules"]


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


@runtime_checkable
class HasExternalSchedules(Protocol):
    def external_schedules(self) -> ExternalSchedules: ...


class SourceOwner(Protocol):
    @property
    def schedule_sources(self) -> Sequence[object]: ...

    def load(self) -> None: ...


def external_schedules(app: SourceOwner) -> list[ExternalSchedules]:
    """Those of the app's front end, and its schedule sources that can be listed."""
    app.load()  # a framework's integration adds its sources then
    own = [app.external_schedules()] if isinstance(app, HasExternalSchedules) else []
    return [*own, *(each for each in app.schedule_sources if isinstance(each, ExternalSchedules))]
