"""Run one of our modules in a new process, also from a zip or a frozen program."""

from __future__ import annotations

import os
import sys
import threading
import zipimport
from pathlib import Path

from taskmq.errors import ConfigError

__all__ = ["FIRST_IMPORTS", "check_not_loading", "loading", "module_command", "module_environment"]

FIRST_IMPORTS: list[str] = []
"""Modules that a child imports before the app, to repeat the set-up of a framework's command."""
loading = threading.Event()
"""Set while a child imports the app."""


def check_not_loading() -> None:
    """Raises `ConfigError` in a child whose import of the app starts a worker, and so a child."""
    if loading.is_set():
        raise ConfigError("importing the app starts a worker: do that under `if __name__ == ...`")


def module_command(module: str) -> list[str]:
    """The command that runs a module. In a PyInstaller program, our runtime hook handles it.

    Raises `ConfigError` in any other frozen program, which would start again from the top.
    """
    if getattr(sys, "frozen", False) and not hasattr(sys, "taskmq_runs_modules"):
        raise ConfigError(
            "this frozen program cannot start a new interpreter: build it with PyInstaller and "
            "taskmq's hooks, or use the start method 'fork' or the threads pool"
        )
    # With -m alone, the project's email.py or queue.py would hide the standard library's.
    can_skip_cwd = sys.version_info >= (3, 11) and Path(__file__).parents[2] != Path.cwd()
    options = ["-P"] if can_skip_cwd and not getattr(sys, "frozen", False) else []
    return [sys.executable, *options, "-m", module]


def module_environment() -> dict[str, str]:
    """The environment for `module_command`. A zip application is not on a new process's path."""
    environment = dict(os.environ)
    if isinstance(sys.modules[__name__].__loader__, zipimport.zipimporter):
        paths = (str(Path(__file__).parents[2]), environment.get("PYTHONPATH"))
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    return environment
