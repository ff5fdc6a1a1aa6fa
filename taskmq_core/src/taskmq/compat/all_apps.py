"""The converted apps of a process: find the current one, or set up all of them."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeGuard

from taskmq import App
from taskmq.errors import ConfigError
from taskmq.frontend.tasks import adopter

if TYPE_CHECKING:
    from .app import ConvertedApp

__all__ = ["current", "for_all_apps", "forget_setup", "has_current", "is_converted", "register"]

_apps: weakref.WeakSet[App] = weakref.WeakSet()
_setups: list[Callable[[App], object]] = []


def for_all_apps(setup: Callable[[App], object]) -> None:
    """Call ``setup`` with each converted app that exists, and with each later one."""
    _setups.append(setup)
    for app in list(_apps):
        setup(app)


def forget_setup(setup: Callable[[App], object]) -> None:
    """Do not call ``setup`` with later apps."""
    _setups[:] = [each for each in _setups if each != setup]


def register(app: App) -> None:
    """Announce a new converted app."""
    _apps.add(app)
    for setup in _setups:
        setup(app)


def is_converted(app: App | None) -> TypeGuard[ConvertedApp]:
    return app in _apps


def has_current() -> bool:
    return is_converted(adopter())


def current() -> ConvertedApp:
    """The app that was created or made the default last. Raises `ConfigError`."""
    if not is_converted(app := adopter()):
        raise ConfigError("there is no app yet: import its module, or call its factory, first")
    return app
