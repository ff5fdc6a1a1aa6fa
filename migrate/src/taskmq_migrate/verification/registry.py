"""Compare the tasks that a live app has registered with those that the planner finds."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from taskmq_migrate.configuration import load
from taskmq_migrate.model import Target
from taskmq_migrate.planning.irregular import NOT_DECORATED
from taskmq_migrate.planning.plan import PlannedTask
from taskmq_migrate.problems import NoTasks
from taskmq_migrate.project import Run, run
from taskmq_migrate.registry import select

from .snapshots import Origin, Snapshot

__all__ = ["MissedTask", "missed_tasks"]


@dataclass(frozen=True)
class MissedTask:
    """A registered task that the planner does not know. ``source`` is its file or its module."""

    name: str
    source: str
    in_library: bool


def missed_tasks(root: Path, app: str, live: Snapshot, jobs: int) -> list[MissedTask]:
    """None are left once the app is native, because it runs only native tasks."""
    planned = _planned(root, app, jobs) if live.origins else ()
    missed = []
    for name, origins in sorted(live.origins.items()):
        if not any(_is_same(task, origin) for task in planned for origin in origins):
            own = next((each for each in origins if each.path), None)
            source = origins[0].module if own is None else own.path
            missed.append(MissedTask(name, source, in_library=own is None))
    return missed


def _planned(root: Path, app: str, jobs: int) -> tuple[PlannedTask, ...]:
    rules = select(Target.NATIVE)
    try:
        result = run(Run(root, (), rules, exclude=load(root).exclude, jobs=jobs, app=app))
    except NoTasks:
        return ()
    return () if result.plan is None else result.plan.tasks


def _is_same(task: PlannedTask, origin: Origin) -> bool:
    """A task that a call makes is planned in the file of that call, wherever its function is."""
    is_named = task.name.rpartition(".")[2] == origin.name
    return is_named and (task.path == origin.path or task.reason in NOT_DECORATED)
