"""Django support: an app configured from Django's settings, and database connection upkeep."""

from __future__ import annotations

import os
import threading
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import TYPE_CHECKING, Any

import django
from asgiref.sync import sync_to_async
from django.apps import apps
from django.conf import settings
from django.core.checks import run_checks
from django.core.signals import setting_changed
from django.db import connections
from django.utils.module_loading import autodiscover_modules

from taskmq import App, Config, Middleware
from taskmq.client.decorators import TaskBase
from taskmq.client.routing import Router, Routing
from taskmq.hooks import WorkerHook
from taskmq.middleware import Run
from taskmq.schedule import Schedule

if TYPE_CHECKING:
    from taskmq.worker import Worker

__all__ = ["DjangoApp", "manage_connections"]

CONFIGURED = (
    *("config", "clock", "codecs", "new_id", "offload", "routing", "schedules", "spool"),
    *("_eager", "_envelope_builder", "_wants_foreign"),
)
"""The attributes of an app that depend on the settings."""


class DjangoApp(App):
    """The app of a Django project. It takes every app-less ``@task``.

    ``config``, ``include``, ``router`` and ``schedules`` are functions, called on first use: the
    project's package can create the app before Django's settings are loaded. The config and the
    router follow ``override_settings``. Cron schedules use the config's time zone by default.

    `load` sets Django up and, with ``discover``, imports ``tasks`` from each installed app.

    >>> app = DjangoApp(lambda: Config(transport=settings.TASKMQ_URL))
    """

    def __init__(
        self,
        config: Callable[[], Config],
        *,
        include: Callable[[], Iterable[str]] = tuple,
        router: Callable[[], Router | None] = dict,
        schedules: Callable[[], Iterable[Schedule]] = tuple,
        base: TaskBase | None = None,
        discover: bool = True,
    ) -> None:
        super().__init__(Config(), adopt=True, setup=self._set_up, base=base)
        self._read_config = config
        self._read_include = include
        self._read_router = router
        self._read_schedules = schedules
        self._discovers = discover
        self._routes: Router | None = None
        self._reading = threading.RLock()
        for name in CONFIGURED:
            delattr(self, name)

    if not TYPE_CHECKING:  # Type checkers should still report unknown attributes.

        def __getattr__(self, name: str) -> Any:
            if name in CONFIGURED:
                with self._reading:
                    if "config" not in vars(self):
                        self._read_settings()
            return object.__getattribute__(self, name)

    def _read_settings(self) -> None:
        config, schedules = self._read_config(), self._read_schedules()
        self._read_routes()
        self.schedules = []
        self.schedule(*schedules, default_tz=config.timezone)
        self._configure(config)
        setting_changed.connect(self._on_setting_changed)

    def _read_routes(self) -> None:
        routes = self._read_router() or None
        if "routing" not in vars(self) or routes != self._routes:
            self._routes, self.routing = routes, Routing(routes)

    def _on_setting_changed(self, **_: object) -> None:
        self._read_routes()
        config = self._read_config()
        if config != self.config:
            self.close()
            vars(self).pop("store_name", None)
            self._configure(config)

    def _set_up(self) -> None:
        if not apps.ready and (settings.configured or "DJANGO_SETTINGS_MODULE" in os.environ):
            django.setup()
            if not os.environ.get("CELERY_SKIP_CHECKS"):
                run_checks()  # They import the URLconf, and so the tasks that views define.
        if self._discovers and apps.ready:
            autodiscover_modules("tasks")
        self.include(*self._read_include())


def manage_connections(app: App) -> None:
    """Renew database connections around each job, as Django does around each request.

    `App.load` calls this if Django is set up and has a database.
    """
    engines = [each.get("ENGINE", "dummy") for each in settings.DATABASES.values()]
    has_database = any(not each.endswith("dummy") for each in engines)
    if has_database and not any(isinstance(each, _Connections) for each in app.hooks):
        upkeep = _Connections()
        app.add_middleware(upkeep)
        app.add_hook(upkeep)


class _Connections(Middleware, WorkerHook):
    def __init__(self) -> None:
        self._pid = os.getpid()
        self._inherited: list[object] = []

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        _close_old(run)
        try:
            yield
        finally:
            _close_old(run)

    @asynccontextmanager
    async def around_async_run(self, run: Run) -> AsyncIterator[None]:
        close = sync_to_async(_close_old)  # in the thread that runs the ORM's async queries
        await close(run)
        try:
            yield
        finally:
            await close(run)

    def on_start(self, worker: Worker) -> None:
        """Close what importing the tasks has opened, before children are forked."""
        for connection in _idle_connections():
            connection.close()
            if connection.settings_dict.get("OPTIONS", {}).get("pool"):
                connection.close_pool()

    def on_child_start(self, app: App) -> None:
        """Forget inherited connections. Closing one would end the parent's session too."""
        if os.getpid() != self._pid:
            for connection in connections.all(initialized_only=True):
                self._inherited.append(connection.connection)
                connection.connection = None


def _close_old(run: Run) -> None:
    if not run.context.app.is_eager:  # An eager job uses its caller's connections.
        for connection in _idle_connections():
            connection.close_if_unusable_or_obsolete()


def _idle_connections() -> list[Any]:
    return [each for each in connections.all(initialized_only=True) if not each.in_atomic_block]
