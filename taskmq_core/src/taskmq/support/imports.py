"""Import the modules that an app includes, and those with optional dependencies."""

from __future__ import annotations

import importlib
from types import ModuleType

from taskmq.errors import ConfigError

__all__ = ["import_optional", "import_task_module"]


def import_task_module(name: str) -> ModuleType:
    """Import a module. Raises `ConfigError` if it does not exist; its own errors propagate."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name and f"{name}.".startswith(f"{error.name}."):
            raise ConfigError(
                f"cannot include {name!r}: there is no module {error.name!r}"
            ) from None
        raise


def import_optional(name: str, package: str) -> ModuleType:
    """Import a module that needs an optional dependency. Raises `ConfigError` without it."""
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        raise ConfigError(f"{error.name} is not installed: pip install {package}") from error
