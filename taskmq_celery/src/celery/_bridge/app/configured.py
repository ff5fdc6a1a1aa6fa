"""Report unsupported settings as Celery's configuration errors."""

from __future__ import annotations

from celery.exceptions import ImproperlyConfigured
from taskmq_celery.configuration.engine_config import SettingsError

__all__ = ("properly_configured",)


class properly_configured:  # noqa: N801  # used like a statement
    """Turns the engine's error about a setting into `ImproperlyConfigured`."""

    # A class is cheaper than a generator, and every publish uses it.
    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, SettingsError):
            raise ImproperlyConfigured(str(error)) from error
