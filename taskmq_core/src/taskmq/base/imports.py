"""Import an app's modules and optional dependencies, and say what to install if one won't do."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType
from typing import Any, NamedTuple

from taskmq.errors import ConfigError

from .warn_once import warn_once

__all__ = ["Library", "import_optional", "import_task_module", "missing_driver", "requiring"]

DRIVERS = {
    "amqp": "kombu",
    "django": "django",
    "fsspec": "fsspec",
    "jinja2": "jinja2",
    "kombu": "kombu",
    "opentelemetry": "opentelemetry-api",
    "prometheus_client": "prometheus-client",
    "psycopg": "'psycopg[binary]>=3.3'",
    "redis": "'redis[hiredis]'",
    "sqlalchemy": "sqlalchemy",
    "starlette": "starlette",
    "uvicorn": "uvicorn",
}
"""What to install for each optional module that the engine imports."""


def missing_driver(error: ImportError) -> str:
    """Say which module cannot be imported, and what to install."""
    module = (error.name or "").partition(".")[0]
    if module in DRIVERS:
        return f"{module} is not installed, or is too old: pip install --upgrade {DRIVERS[module]}"
    return f"a package is not installed, or is broken: {error}"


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
    with requiring(package):
        return importlib.import_module(name)


@contextmanager
def requiring(package: str) -> Iterator[None]:
    """Turn a failed import in this block into a `ConfigError` that says to install ``package``."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ConfigError(f"{error.name} is not installed: pip install {package}") from error


class Library(NamedTuple):
    """A library whose private names we use. Any release of it may remove one."""

    name: str
    requirement: str
    """Versions that are known to have the names."""

    def get(self, owner: object, name: str) -> Any:
        """Read a private attribute. Raises `ConfigError`, with the version to install."""
        try:
            return getattr(owner, name)
        except AttributeError as error:
            raise ConfigError(self._advice(name)) from error

    def supports(self, feature: str, *needs: tuple[object, str]) -> bool:
        """Whether each owner has its attribute. If not, warn once that ``feature`` is off.

        A class also has the attributes that its ``__init__`` sets.
        """
        missing = [name for owner, name in needs if not _has(owner, name)]
        if missing:
            advice = self._advice(", ".join(missing))
            warn_once("private name", feature, f"{feature} is turned off. {advice}")
        return not missing

    def _advice(self, names: str) -> str:
        return (
            f"The installed {self.name} lacks {names}, which taskmq needs. "
            f"Upgrade taskmq, or run: pip install '{self.requirement}'"
        )


def _has(owner: object, name: str) -> bool:
    if hasattr(owner, name):
        return True
    import inspect

    for base in owner.__mro__ if isinstance(owner, type) else ():
        constructor = inspect.unwrap(vars(base).get("__init__", object.__init__))
        if inspect.isfunction(constructor) and name in constructor.__code__.co_names:
            return True
    return False
