"""The plan of a conversion: the state of each task, what blocks it, and the order of the files."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from taskmq_migrate.engine import Finding

__all__ = ["Plan", "PlannedTask", "TaskState"]


class TaskState(str, enum.Enum):
    """The state of a task before the run."""

    NATIVE = "native"
    READY = "ready"
    """It can be converted now, with its own file alone."""
    WITH_APP = "with the app"
    """It is converted in the last step."""
    BLOCKED = "blocked"


@dataclass(frozen=True, order=True)
class PlannedTask:
    """One task. ``name`` is the full name of its function; ``reason`` says why it is not ready,
    or what converting it changes."""

    path: str
    line: int
    name: str
    state: TaskState
    reason: str = ""
    more_reasons: tuple[str, ...] = ()
    """What else blocks it, apart from the markers inside its definition."""


@dataclass(frozen=True)
class Plan:
    """It covers the whole project if the run did; otherwise only ``tasks`` is complete."""

    tasks: tuple[PlannedTask, ...]
    steps: tuple[str, ...]
    """Files that can be converted one at a time, in an order that needs a single pass."""
    app: str | None
    """The file that creates the Celery app. Converting it takes the last step."""
    last_step: tuple[str, ...]
    """The files that the last step changes."""
    blockers: tuple[Finding, ...]
    """What still needs Celery, and so prevents the last step."""
    finished: bool
    """Whether this run takes the last step."""
    todo: tuple[Finding, ...] = ()
    """Work that can wait until after the last step, such as a requirement to remove."""
    differences: tuple[str, ...] = ()
    """What this project does differently after the last step."""
    notice: str = ""
    """Why the project cannot leave the ``celery`` package, whatever its code."""

    def count(self, state: TaskState) -> int:
        return sum(each.state is state for each in self.tasks)
