"""The project's app, as the ``TASKMQ`` setting describes it."""

from __future__ import annotations

import pkgutil
from collections.abc import Mapping

from django.conf import settings

from taskmq import ConfigError
from taskmq.base.first_use import once
from taskmq.integrations.app_settings import AppSettings, read_settings
from taskmq.tasks.adoption import adopter

from .isolation import test_settings
from .lazy_app import DjangoApp

__all__ = ["active_app", "app_path", "get_app", "project_settings"]

WHERE = "settings.TASKMQ"
TEST_KEYS = ("TEST", "test")
ENTRY_POINT = "taskmq.integrations.django.entry_point:app"


def get_app() -> DjangoApp:
    """Return the app that ``TASKMQ["APP"]`` names, or else the one that ``TASKMQ`` configures.

    Raises `ConfigError`.
    """
    path = app_path()
    if path == ENTRY_POINT:
        return _configured_app()
    try:
        found = pkgutil.resolve_name(path)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigError(f"{WHERE}: cannot import APP {path!r}: {error}") from error
    if not isinstance(found, DjangoApp):
        raise ConfigError(f"{WHERE}: APP must name a DjangoApp, but {path!r} is {found!r}")
    return found


def active_app() -> DjangoApp:
    """Return the project's app, also if no setting names it. Raises `ConfigError`."""
    found = adopter()
    return found if isinstance(found, DjangoApp) else get_app()


def app_path() -> str:
    """The ``module:attribute`` at which the command line finds the app. Raises `ConfigError`."""
    given = getattr(settings, "TASKMQ", {})
    if not isinstance(given, (dict, Mapping)) or ("APP" not in given and "app" not in given):
        return ENTRY_POINT
    if len(given) > 1:
        raise ConfigError(f"{WHERE}: remove the keys other than APP; that app has its own config")
    (path,) = given.values()
    if not isinstance(path, str) or ":" not in path:
        raise ConfigError(f"{WHERE}: APP must be a path such as 'shop.jobs:app', got {path!r}")
    return path


def project_settings() -> AppSettings:
    """Validate the ``TASKMQ`` setting. Raises `ConfigError`."""
    given = getattr(settings, "TASKMQ", {})
    if isinstance(given, Mapping):
        test_settings()  # A mistake in them shows before the tests run.
        given = {key: value for key, value in given.items() if key not in TEST_KEYS}
    return read_settings(given, WHERE)


@once
def _configured_app() -> DjangoApp:
    app = DjangoApp(
        lambda: project_settings().config,
        include=lambda: project_settings().include,
        router=lambda: project_settings().router,
        schedules=lambda: project_settings().schedules,
        test=test_settings,
    )
    # A new child process cannot import the project's modules before Django is set up.
    app._runtime.front_end.child_factory = lambda: (ENTRY_POINT, None)
    return app
