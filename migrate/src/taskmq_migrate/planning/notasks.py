"""Explain why no task was found in a project that imports Celery."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

from taskmq_migrate.index.facts import Facts
from taskmq_migrate.problems import NoTasks
from taskmq_migrate.scan.discovery import read

__all__ = ["refuse_without_tasks"]

DECORATOR = re.compile(rb"(?m)^[ \t]*(@[\w.]*task)\b")


def refuse_without_tasks(root: Path, facts: Facts, paths: Sequence[str]) -> None:
    """Raise `NoTasks`, unless the project does not use Celery, has task classes or only sends."""
    modules = facts.modules.values()
    importers = [
        module.path
        for module in modules
        if any(each.partition(".")[0] == "celery" for each in module.imports)
    ]
    if not importers or any(path not in facts.modules for path in paths):
        return  # A file that cannot be parsed is reported as failed.
    start = f"{min(importers)} imports Celery, but no task was found"
    texts = {path: read(root / path) for path in paths}
    for path, raw in texts.items():
        if found := DECORATOR.search(raw):
            line = raw.count(b"\n", 0, found.start()) + 1
            raise NoTasks(
                f"{start}: {found[1].decode()} at {path}:{line} cannot be traced to a Celery app. "
                "Name the app with --app MODULE:NAME, or run from the folder that holds its module"
            )
    classes = (f"{module.module}.{name}" for module in modules for name in module.classes)
    sends = any(b"send_task" in raw or b"signature(" in raw for raw in texts.values())
    if not sends and not any(map(facts.is_task_class, classes)):
        raise NoTasks(
            f"{start}: no function has @shared_task or @app.task. Run from the folder that holds "
            "the tasks, and check that neither --exclude nor .gitignore hides them"
        )
