"""`LazyApp`: an app that reads its configuration on first use."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, ClassVar

from taskmq.app import App
from taskmq.base.first_use import SetupLock
from taskmq.client.front_end import FrontEnd
from taskmq.client.runtime import Runtime
from taskmq.config import Config
from taskmq.tasks.function_tasks import TaskBase
from taskmq.tasks.routing import Router, Routing

if TYPE_CHECKING:
    from taskmq.schedule import Schedule

__all__ = ["LazyApp"]

CONFIGURED = (
    "config",
    "clock",
    "codecs",
    "new_id",
    "offload",
    "routing",
    "schedules",
    "spool",
    "eager",
    "envelope_builder",
    "wants_foreign",
)
"""The attributes of a runtime that depend on the settings."""


class LazyRuntime(Runtime):
    """Has its app read the settings when an attribute that depends on them is first used."""

    app: LazyApp
    reads_settings_later = True

    if not TYPE_CHECKING:  # Type checkers should still report unknown attributes.

        def __getattr__(self, name: str) -> object:
            if name in CONFIGURED:
                with self.app._reading:
                    if not self.app._has_read_settings:
                        self.app._read_settings()
            return object.__getattribute__(self, name)


class LazyApp(App):
    """An app that can be created before its settings exist. It takes every app-less ``@task``.

    ``config``, ``include``, ``router`` and ``schedules`` are functions, called on first use.
    """

    _runtime_class: ClassVar[type[Runtime]] = LazyRuntime

    def __init__(
        self,
        config: Callable[[], Config],
        *,
        include: Callable[[], Iterable[str]] = tuple,
        router: Callable[[], Router | None] = dict,
        schedules: Callable[[], Iterable[Schedule]] = tuple,
        base: TaskBase | None = None,
    ) -> None:
        super().__init__(Config(), adopt=True, setup=self._set_up, base=base)
        self._read_config = config
        self._read_include = include
        self._read_router = router
        self._read_schedules = schedules
        self._routes: Router | None = None
        self._reading = SetupLock()
        for name in CONFIGURED:
            delattr(self._runtime, name)

    @property
    def _has_read_settings(self) -> bool:
        return "config" in vars(self._runtime)

    def _current_config(self) -> Config:
        return self._read_config()

    def _read_settings(self) -> None:
        config = self._current_config()
        self._read_routes()
        self._set_schedules(config)
        self._from_settings = config
        self._runtime.configure(config)

    def _set_schedules(self, config: Config) -> None:
        schedules = self._read_schedules()
        self._runtime.schedules = []
        App.schedule(self, *schedules, default_tz=config.timezone)

    def _read_routes(self) -> None:
        routes = self._read_router() or None
        if "routing" not in vars(self._runtime) or routes != self._routes:
            self._routes, self._runtime.routing = routes, Routing(routes)

    def _follow_settings(self) -> None:
        """Read the config and the router again, after a setting has changed."""
        self._read_routes()
        before, config = self._from_settings, self._current_config()
        self._from_settings = config
        if config == before:  # Other changes leave `testing.set_eager` in effect.
            return
        if config == before.replace(timezone=config.timezone):  # A memory store keeps its jobs.
            self.config = self.config.replace(timezone=config.timezone)
            return
        self._runtime.reconfigure(config)

    def _set_up(self) -> None:
        self.include(*self._read_include())
