"""Load the schedules that ``taskmq beat --schedule`` names."""

from __future__ import annotations

import argparse
import importlib
import os
import sys
from pathlib import Path
from typing import Any

from taskmq import App, ConfigError
from taskmq.base.environment import variable_value
from taskmq.schedule import Schedule

from .app_loading import explain_import, find_object, open_store

__all__ = ["load_schedules"]


def load_schedules(arguments: argparse.Namespace) -> tuple[App, list[Schedule]]:
    """The app, and the schedules that ``--schedule`` adds to its own. Raises `ConfigError`.

    Without ``--app`` or ``--transport``, the source must contain the app.
    """
    source: str = arguments.schedule
    names_app = arguments.app or arguments.transport or variable_value(os.environ, "TASKMQ_APP")
    app = open_store(arguments) if names_app else None
    own = list(app.schedules) if app else []
    values = _values(source)
    apps = [each for each in values if isinstance(each, App)]
    if app is None:
        app = apps[0] if apps else open_store(arguments)
        app.load()
    listed = [schedule for each in (app, *apps) for schedule in each.schedules]
    for value in values:
        items = value if isinstance(value, (list, tuple)) else [value]
        listed += [each for each in items if isinstance(each, Schedule)]
    if not listed:
        raise ConfigError(
            f"--schedule {source} has no schedules: define a list of cron(...) or every(...) "
            "there, or an app that calls app.schedule(...)"
        )
    app.schedules[:] = own
    listed = [each.with_default_tz(app.config.timezone) for each in listed]
    added: dict[str, Schedule] = {}
    for schedule in listed:
        if schedule not in own and added.setdefault(schedule.name, schedule) != schedule:
            raise ConfigError(f"--schedule {source} has two schedules named {schedule.name!r}")
    if clash := sorted(added.keys() & {each.name for each in own}):
        raise ConfigError(f"the app and --schedule {source} both define {clash[0]!r}: rename one")
    return app, list(added.values())


def _values(source: str) -> list[Any]:
    """The object at ``module:attribute``, or all globals of a file or module."""
    if ":" in source and not source.endswith(".py"):
        return [find_object(source)]
    folder, name = Path.cwd(), source
    if source.endswith(".py"):
        if not Path(source).is_file():
            raise ConfigError(f"--schedule: no file {source!r} (looked in {folder})")
        folder, name = Path(source).resolve().parent, Path(source).stem
    sys.path[:0] = [str(folder), str(Path.cwd())]
    with explain_import(name):
        return list(vars(importlib.import_module(name)).values())
