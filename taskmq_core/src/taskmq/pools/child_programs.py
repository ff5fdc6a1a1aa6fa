"""Run one of our modules in a new process, also from a zip or a frozen program."""

from __future__ import annotations

import os
import sys
import zipimport
from pathlib import Path

from taskmq.errors import ConfigError

__all__ = ["module_command", "module_environment"]


def module_command(module: str) -> list[str]:
    """The command that runs a module. In a PyInstaller program, our runtime hook handles it.

    Raises `ConfigError` in any other frozen program, which would start again from the top.
    """
    if getattr(sys, "frozen", False) and not hasattr(sys, "taskmq_runs_modules"):
        raise ConfigError(
            "this frozen program cannot start a new interpreter: build it with PyInstaller and "
            "taskmq's hooks, or use the start method 'fork' or the threads pool"
        )
    return [sys.executable, "-m", module]


def module_environment() -> dict[str, str]:
    """The environment for `module_command`. A zip application is not on a new process's path."""
    environment = dict(os.environ)
    if isinstance(sys.modules[__name__].__loader__, zipimport.zipimporter):
        paths = (str(Path(__file__).parents[2]), environment.get("PYTHONPATH"))
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    return environment
