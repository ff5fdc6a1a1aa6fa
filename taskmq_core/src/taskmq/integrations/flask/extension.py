"""The extension: an app that takes its settings from Flask and runs jobs in an app context."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, TypeVar, cast
from weakref import WeakKeyDictionary

from flask import Flask, current_app, has_app_context
from werkzeug.local import LocalProxy

from taskmq import App, Config, ConfigError, Middleware
from taskmq.client.runtime import Runtime
from taskmq.codec import Codec
from taskmq.hooks import WorkerHook
from taskmq.integrations.app_settings import AppSettings, read_settings
from taskmq.schedule import Schedule
from taskmq.tasks.function_tasks import TaskBase
from taskmq.tasks.middleware import Run
from taskmq.tasks.routing import Routing
from taskmq.transport import Transport

from .command import taskmq_command

__all__ = ["TaskMQ"]

T = TypeVar("T")

NOT_INITIALIZED = "the TaskMQ extension has no Flask app yet: call init_app(app) first"


class _FlaskRuntime(Runtime):
    app: TaskMQ
    reads_settings_later = True

    @property
    def transport(self) -> Transport:
        """The store of the latest `init_app`. Raises `ConfigError` in an app with another one."""
        flask_app = self.app.flask_app
        if self.app._stores[flask_app] != self.config.transport:
            raise ConfigError(
                f"a later init_app() replaced the store of the Flask app {flask_app.name!r}: "
                "apps with different stores each need their own TaskMQ()"
            )
        return super().transport


class TaskMQ(App):
    """A taskmq app that is a Flask extension. It takes every app-less ``@task``.

    Each job runs in a new application context, whose teardown functions get the job's exception.

    >>> jobs = TaskMQ()
    >>> def create_app():
    ...     app = Flask(__name__)
    ...     app.config["TASKMQ_TRANSPORT"] = "sqlite:///jobs.db"
    ...     jobs.init_app(app)
    ...     return app
    """

    _runtime_class = _FlaskRuntime

    def __init__(
        self,
        app: Flask | None = None,
        *,
        base: TaskBase | None = None,
        middleware: Iterable[Middleware] = (),
    ) -> None:
        self._flask: Flask | None = None
        self._settings = AppSettings(Config(), (), None, ())
        self._stores: WeakKeyDictionary[Flask, str] = WeakKeyDictionary()
        self._codec_registrations: list[Callable[[], None]] = []
        self._added_schedules: list[Schedule] = []
        super().__init__(
            Config(), adopt=True, base=base, middleware=[_AppContext(self), *middleware]
        )
        self.add_hook(_InheritedEngines(self))
        if app is not None:
            self.init_app(app)

    def init_app(self, app: Flask) -> None:
        """Read the settings from ``app.config`` and add the ``flask taskmq`` command.

        A later call, as in a test's app factory, replaces the settings. Raises `ConfigError`.
        """
        if app.extensions.get("taskmq", self) is not self:
            raise ConfigError(f"the Flask app {app.name!r} has a TaskMQ extension already")
        self._apply(read_settings(_taskmq_keys(app.config), "app.config['TASKMQ']"))
        self._flask = app
        self._stores[app] = self.config.transport
        app.extensions["taskmq"] = self
        app.cli.add_command(taskmq_command)

    @property
    def flask_app(self) -> Flask:
        """The current Flask app if it has this extension, or else the one initialized last."""
        if has_app_context() and current_app.extensions.get("taskmq") is self:
            return cast("LocalProxy[Flask]", current_app)._get_current_object()
        if self._flask is None:
            raise ConfigError(NOT_INITIALIZED)
        return self._flask

    def load(self) -> None:
        if self._flask is None:
            raise ConfigError(f"{NOT_INITIALIZED}, or use `flask taskmq` with an app factory")
        self.include(*self._settings.include)
        super().load()

    def schedule(self, *schedules: Schedule, default_tz: str | None = None) -> None:
        super().schedule(*schedules, default_tz=default_tz)
        # A later `init_app` may change the default zone.
        self._added_schedules += [each.with_default_tz(default_tz) for each in schedules]

    def register_codec(
        self,
        kind: type[T],
        *,
        encode: Callable[[T], Any],
        decode: Callable[[Any], T],
        name: str | None = None,
    ) -> None:
        self._add_to_codecs(
            lambda: self.codecs.register_type(kind, encode=encode, decode=decode, name=name)
        )

    def add_codec(self, codec: Codec) -> None:
        self._add_to_codecs(lambda: self.codecs.register(codec))

    def _add_to_codecs(self, register: Callable[[], None]) -> None:
        """Keep the registration, because another ``serializer`` needs a new codec registry."""
        register()
        self._codec_registrations.append(register)

    def _apply(self, settings: AppSettings) -> None:
        previous, self._settings = self._settings, settings
        runtime = self._runtime
        is_new_format = settings.config.serializer != previous.config.serializer
        if is_new_format:
            del runtime.codecs
        runtime.reconfigure(settings.config)
        for register in self._codec_registrations if is_new_format else ():
            register()
        has_task_routers = any(task.policy.router is not None for task in self.tasks)
        runtime.routing = Routing(settings.router)
        runtime.routing.active |= has_task_routers
        runtime.schedules = []
        super().schedule(*self._added_schedules, *settings.schedules)


class _AppContext(Middleware):
    ignores_headers = True

    def __init__(self, extension: TaskMQ) -> None:
        self._extension = extension

    @contextmanager
    def around_run(self, run: Run) -> Iterator[None]:
        with self._extension.flask_app.app_context() as pushed:
            try:
                yield
            finally:  # Nothing would close a session that a hook opens after the teardown.
                saved = (run.context.variables or {}).items()
                run.context.variables = {key: value for key, value in saved if value is not pushed}


class _InheritedEngines(WorkerHook):
    """Keeps a forked child from using the pooled connections of its parent's Flask-SQLAlchemy."""

    def __init__(self, extension: TaskMQ) -> None:
        self._extension = extension
        self._pid = os.getpid()

    def on_child_start(self, app: App) -> None:
        flask_app = self._extension.flask_app
        database = flask_app.extensions.get("sqlalchemy")
        if database is not None and os.getpid() != self._pid:
            with flask_app.app_context():
                for engine in database.engines.values():
                    engine.dispose(close=False)  # Closing would end the parent's session too.


def _taskmq_keys(config: Mapping[str, Any]) -> object:
    """The ``TASKMQ`` dict, overridden by keys such as ``TASKMQ_TRANSPORT``."""
    nested = config.get("TASKMQ", {})
    if not isinstance(nested, Mapping):
        return nested
    flat = {
        key.removeprefix("TASKMQ_"): value
        for key, value in config.items()
        if key.startswith("TASKMQ_")
    }
    return {key: value for key, value in nested.items() if str(key).upper() not in flat} | flat
