"""Import the modules that an app includes, and those with optional dependencies."""

from __future__ import annotations

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from types import ModuleType

from taskmq.errors import ConfigError

__all__ = ["import_optional", "import_task_module", "missing_driver", "requiring"]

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
