"""`DjangoApp`: an app that reads its configuration from Django's settings on first use."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from typing import Any, ClassVar

import django
from django.apps import apps
from django.conf import settings
from django.core.checks import run_checks
from django.core.signals import setting_changed
from django.utils.module_loading import autodiscover_modules

from taskmq import Config
from taskmq.client.front_end import FrontEnd
from taskmq.frontend.lazy_app import LazyApp
from taskmq.schedule import Schedule
from taskmq.tasks.function_tasks import TaskBase
from taskmq.tasks.routing import Router

from .extension import ExtensionConfig
from .host import DjangoHost
from .isolation import config_for_tests, tests_are_running
from .task_logging import TaskLogLevel

__all__ = ["DjangoApp"]


class _ProjectHost(DjangoHost):
    """Takes the settings for tests, and the switch for transactions, from its app."""

    needs_table = True

    def __init__(self, app: DjangoApp) -> None:
        super().__init__(app._runtime)
        self._app = app

    @property
    def is_atomic(self) -> bool:
        return self._app.is_atomic

    def follow_test_run(self) -> None:
        app = self._app
        if app._is_under_test != app._should_isolate():
            with app._reading:
                if app._has_read_settings:
                    app._follow_settings()
        if app._is_under_test:
            self.isolation.follow_test()


class _DjangoFrontEnd(FrontEnd):
    app: DjangoApp

    def handle_state(self, value: object) -> list[Any] | None:
        if not self.app._task_backends():
            return super().handle_state(value)
        from .task_results import result_state  # needs Django 6

        return result_state(value) or super().handle_state(value)

    def handle_from(self, state: list[Any]) -> object:
        if state[0] == "job":
            return super().handle_from(state)
        from .task_results import result_from  # needs Django 6

        adapter: Any = self.app.tasks[state[1]]
        return result_from(adapter.definition, state)


class DjangoApp(LazyApp):
    """The app of a Django project. It takes every app-less ``@task``.

    ``config``, ``include``, ``router`` and ``schedules`` are functions, called on first use: the
    project's package can create the app before Django's settings are loaded. The config and the
    router follow ``override_settings``. The default ``timezone`` is ``TIME_ZONE``.

    `load` sets Django up and, with ``discover``, imports ``tasks`` from each installed app.

    A job that is submitted inside ``transaction.atomic()`` is part of that transaction. It is
    written to the store if that is in the same database, and otherwise to the outbox table, which
    needs ``taskmq.integrations.django`` in ``INSTALLED_APPS``. With ``atomic=False``, jobs are
    stored at once, as with `outside_transaction`.

    While Django's tests run, each has an empty memory store in place of the real one. ``test``
    returns the fields of `Config` that differ then, and may name another store.

    >>> app = DjangoApp(lambda: Config(transport=settings.TASKMQ_URL))
    """

    _front_end_class: ClassVar[type[FrontEnd]] = _DjangoFrontEnd
    _isolates_tests: ClassVar[bool] = True

    def __init__(
        self,
        config: Callable[[], Config],
        *,
        include: Callable[[], Iterable[str]] = tuple,
        router: Callable[[], Router | None] = dict,
        schedules: Callable[[], Iterable[Schedule]] = tuple,
        base: TaskBase | None = None,
        discover: bool = True,
        atomic: bool = True,
        test: Callable[[], Mapping[str, Any]] = dict,
    ) -> None:
        self._read_test_fields = test
        self._is_under_test = False
        super().__init__(config, include=include, router=router, schedules=schedules, base=base)
        self._discovers = discover
        self.is_atomic = atomic
        self._is_extended = False
        self._runtime.host = self._host = _ProjectHost(self)

    def _read_settings(self) -> None:
        super()._read_settings()
        self._is_under_test = self._should_isolate()
        setting_changed.connect(self._on_setting_changed)

    def _follow_settings(self) -> None:
        super()._follow_settings()
        self._is_under_test = self._should_isolate()  # last, so other threads wait for the switch

    def _should_isolate(self) -> bool:
        return self._isolates_tests and tests_are_running()

    def _on_setting_changed(self, **_: object) -> None:
        self._follow_settings()

    def _current_config(self) -> Config:
        config, replaced = self._read_config(), None
        if self._should_isolate():
            replaced = config.transport
            config = config_for_tests(self._read_config, self._read_test_fields())
        self._host.isolation.prepare(config, replaced)
        return config.with_default_timezone(_time_zone())

    def load(self) -> None:
        self._runtime.follow_test_run()
        super().load()
        with self._reading:
            if apps.ready and not self._is_extended:
                self._is_extended = True
                for each in apps.get_app_configs():
                    if isinstance(each, ExtensionConfig):
                        each.attach(self)

    def _set_up(self) -> None:
        if not apps.ready and (settings.configured or "DJANGO_SETTINGS_MODULE" in os.environ):
            django.setup()
            if not os.environ.get("CELERY_SKIP_CHECKS"):
                run_checks()  # They import the URLconf, and so the tasks that views define.
        self._discover()
        included = list(self._read_include())
        self.include(*included)
        if backends := self._task_backends():
            self.add_hook(TaskLogLevel())
        for backend in backends:
            backend.discover(
                [*(f"{each.name}.tasks" for each in apps.get_app_configs()), *included]
            )

    def _discover(self) -> None:
        if self._discovers and apps.ready:
            autodiscover_modules("tasks")

    def _task_backends(self) -> list[Any]:
        """The ``django.tasks`` backends that store their jobs through this app."""
        framework = sys.modules.get("django.tasks")
        if framework is None or not apps.ready:
            return []
        backends = framework.task_backends.all()
        return [each for each in backends if getattr(each, "taskmq_app", None) is self]

    def queues(self) -> tuple[str, ...]:
        """Return the app's queues, and the ``QUEUES`` of its ``django.tasks`` backends."""
        own = super().queues()
        declared = [queue for each in self._task_backends() for queue in sorted(each.queues)]
        return tuple(dict.fromkeys((*own, *declared)))


def _time_zone() -> str:
    """An app may be used in a process that has no settings."""
    has_settings = settings.configured or "DJANGO_SETTINGS_MODULE" in os.environ
    return (has_settings and settings.TIME_ZONE) or "UTC"
