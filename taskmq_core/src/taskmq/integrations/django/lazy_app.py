"""`DjangoApp`: an app that reads its configuration from Django's settings on first use."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

import django
from django.apps import apps
from django.conf import settings
from django.core.checks import run_checks
from django.core.signals import setting_changed
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy
from django.utils.module_loading import autodiscover_modules

from taskmq import Config
from taskmq.base.introspection.overrides import loop_safe
from taskmq.call import Call
from taskmq.client.enqueue import WithDocuments
from taskmq.client.front_end import AfterCommit, FrontEnd
from taskmq.client.outbox import Outbox
from taskmq.client.prepared_submit import PreparedSubmit
from taskmq.client.results.result import Result
from taskmq.client.runtime import Runtime
from taskmq.errors import TransportError
from taskmq.frontend.lazy_app import LazyApp, LazyRuntime
from taskmq.schedule import Schedule
from taskmq.tasks.function_tasks import TaskBase
from taskmq.tasks.routing import Router
from taskmq.transport import Enqueued, Transport, known_capabilities
from taskmq.transport.documents import aliases

from .extension import ExtensionConfig
from .isolation import MEMORY, config_for_tests, current_test, tests_are_running
from .outbox import OutboxSubmit
from .outboxes import DjangoOutboxes
from .task_logging import TaskLogLevel
from .transactions import after_commit, can_store_jobs, followed_transactions

if TYPE_CHECKING:
    from taskmq.client.loop_sessions import LoopSession

__all__ = ["DjangoApp"]

R = TypeVar("R")

logger = logging.getLogger("taskmq.django")


class _DjangoRuntime(LazyRuntime):
    """Gives each test its own store, and adds the outbox tables of the project's databases."""

    app: DjangoApp
    _store_of_test: tuple[Transport, object] | None = None

    def follow_test_run(self) -> None:
        """Django announces neither a test run nor a test, so each use of the store checks."""
        app = self.app
        if app._is_under_test != app._should_isolate():
            with app._reading:
                if app._has_read_settings:
                    app._follow_settings()
        if self._store_of_test is not None:
            store, test = self._store_of_test
            # A worker that outlives a test must keep its store.
            if store is self.opened_store and test != current_test() and not store.workers():
                app.close()

    @property
    def transport(self) -> Transport:
        self.follow_test_run()
        is_new, store = self.opened_store is None, super().transport
        if is_new and self.app._is_under_test and self.config.transport == MEMORY:
            is_ours = not self.is_eager and self.app._read_config().transport != MEMORY
            self._store_of_test = (store, current_test()) if is_ours else None
        return store

    def loop_session(self) -> LoopSession | None:
        self.follow_test_run()
        return super().loop_session()

    @property
    def outboxes(self) -> list[Outbox]:
        app = self.app
        has_tables = app.is_atomic and apps.apps_ready and app._has_shared_store()
        return [*super().outboxes, *(app._tables.in_use if has_tables else ())]


class _DjangoFrontEnd(FrontEnd):
    app: DjangoApp

    def implicit_connection(self) -> object | None:
        self.app._runtime.follow_test_run()
        transactions = self.app._followed_transactions()
        return self.app._connection_for(transactions) if transactions else None

    def signal_transaction(self) -> AfterCommit | None:
        transactions = self.app._followed_transactions()
        return partial(after_commit, transactions) if transactions else None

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

    _runtime_class: ClassVar[type[Runtime]] = _DjangoRuntime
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
        self._known_tables: DjangoOutboxes | None = None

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
        if self._should_isolate():
            config = config_for_tests(self._read_config, self._read_test_fields())
        else:
            config = self._read_config()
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

    # -- transactions ------------------------------------------------------------------------

    @loop_safe  # a coroutine with a transaction submits in that transaction's thread
    def submit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        self._runtime.follow_test_run()
        if connection is not None or self._followed_transactions():
            return self.submit_many([call], connection=connection)[0]
        return super().submit(call)

    @loop_safe
    def submit_many(
        self, calls: Sequence[Call[R]], *, connection: object | None = None
    ) -> list[Result[R]]:
        self._runtime.follow_test_run()
        if connection is None and (transactions := self._followed_transactions()):
            connection = self._connection_for(transactions)
            if connection is None:
                return self._submit_after_commit(calls, transactions)
        elif isinstance(connection, WithDocuments):
            connection = connection._replace(connection=self._usable(connection.connection))
        else:
            connection = self._usable(connection)
        results = super().submit_many(calls, connection=connection)
        if isinstance(connection, OutboxSubmit):
            connection.on_stored = partial(_update_handles, calls, results)
        return results

    def _followed_transactions(self) -> list[Any]:
        return followed_transactions() if self.is_atomic else []

    def _usable(self, given: Any) -> object:
        """Let a connection of Django's reach the outbox, as it does without ``connection=``."""
        is_djangos = isinstance(given, (BaseDatabaseWrapper, ConnectionProxy))
        if self.is_atomic and is_djangos and given.in_atomic_block:
            return self._connection_for([connections[given.alias]]) or given
        return given

    def _connection_for(self, transactions: Sequence[Any]) -> object | None:
        """The ``connection=`` that makes a job part of these transactions. ``None`` for a store
        that ends with the process, and for databases that cannot hold the outbox."""
        if len(transactions) == 1 and can_store_jobs(transactions[0], self):
            return transactions[0]  # type: ignore[no-any-return]  # Django has no type annotations
        return self._tables.submit_in(transactions) if self._has_shared_store() else None

    def _has_shared_store(self) -> bool:
        return not self._runtime.is_eager and known_capabilities(self.transport).shared

    @property
    def _tables(self) -> DjangoOutboxes:
        if self._known_tables is None or self._known_tables.config is not self.config:
            with self._reading:
                if self._known_tables is None or self._known_tables.config is not self.config:
                    self._known_tables = DjangoOutboxes(self.config, lambda: self.transport)
        return self._known_tables

    def _submit_after_commit(
        self, calls: Sequence[Call[R]], transactions: Sequence[Any]
    ) -> list[Result[R]]:
        """For an eager app or a memory store, whose jobs end with the process anyway, and for a
        database that cannot hold the table."""
        prepared = PreparedSubmit(self._runtime, calls)
        ids = [job.envelope.id for job in prepared.sealed]
        results = [Result(self, x, call.task) for x, call in zip(ids, prepared.calls, strict=True)]

        def store() -> None:
            stored = prepared.store()
            _update_handles(calls, results, dict(zip(ids, stored, strict=True)))
            try:
                aliases.save(self._runtime.job_store, prepared.sealed, stored)
            except TransportError as error:  # The jobs are stored, so the request must not fail.
                logger.warning("the ids of merged calls will not lead to their jobs: %s", error)
            if self._runtime.eager is not None:
                self._runtime.eager.run(self.transport)

        after_commit(transactions, store)
        return results


def _time_zone() -> str:
    """An app may be used in a process that has no settings."""
    has_settings = settings.configured or "DJANGO_SETTINGS_MODULE" in os.environ
    return (has_settings and settings.TIME_ZONE) or "UTC"


def _update_handles(
    calls: Sequence[Call[Any]], results: Sequence[Result[Any]], answers: dict[str, Enqueued]
) -> None:
    """A key may match an older job. If the store knows a new id, another relay was faster."""
    for call, result in zip(calls, results, strict=True):
        answer = answers.get(result.id)
        if answer is not None and (answer.job_id != result.id or call.id or call.with_.id):
            result.id, result.created = answer.job_id, answer.created
