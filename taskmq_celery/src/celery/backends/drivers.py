"""Import a backend's optional client library, or say what to install."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from celery.exceptions import ImproperlyConfigured

__all__ = ("optional_module", "optional_names", "require")


def optional_module(name: str) -> Any:
    """Import a client library's module; ``None`` if it is not installed."""
    try:
        return import_module(name)
    except ImportError:
        return None


def optional_names(module: str, *names: str) -> tuple[Any, ...]:
    """Import these names from a module; each is ``None`` if it is not installed."""
    found = optional_module(module)
    return tuple(getattr(found, name, None) for name in names)


def require(found: Any, package: str, backend: str, extra: str) -> None:
    """Raise `ImproperlyConfigured`, naming the package to install, if ``found`` is ``None``."""
    if found is None:
        raise ImproperlyConfigured(
            f"You must install {package} to use the {backend} result backend: "
            f"pip install 'celery[{extra}]'"
        )
