"""`DjangoHost`: an app follows Django's transactions and test runs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.apps import apps
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import ConnectionProxy

from taskmq.base.deadlines import within
from taskmq.base.first_use import SetupLock
from taskmq.call import Call
from taskmq.client.enqueue import WithDocuments
from taskmq.client.front_end import AfterCommit
from taskmq.client.host import Host
from taskmq.client.outbox import Outbox
from taskmq.client.prepared_submit import PreparedSubmit
from taskmq.client.results.result import Result
from taskmq.client.runtime import Runtime
from taskmq.errors import ConfigError, TransportError
from taskmq.transactions.django_tests import is_in_test_case
from taskmq.transport import Enqueued, Transport, known_capabilities
from taskmq.transport.documents import aliases

from .isolation import Isolation
from .outbox import OutboxSubmit
from .outboxes import INTEGRATION, DjangoOutboxes
from .table_access import VENDORS
from .transactions import after_commit, can_store_jobs, followed_transactions

__all__ = ["DjangoHost"]

logger = logging.getLogger("taskmq.django")


class DjangoHost(Host):
    """That of a plain `App`. A `DjangoApp` has a subclass."""

    needs_table = False
    """Whether a submit inside ``atomic()`` is refused if the integration is not installed."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self.isolation = Isolation(runtime)
        self._known_tables: DjangoOutboxes | None = None
        self._lock = SetupLock()

    def follow_test_run(self) -> None:
        self.isolation.follow_test_run()

    def test_store(self) -> Transport | None:
        return self.isolation.open_store()

    @property
    def is_atomic(self) -> bool:
        """A plain app whose jobs never leave the process submits them at once."""
        return not self._runtime.config.eager and self.isolation.has_real_store

    def transactions(self) -> list[Any]:
        return followed_transactions() if self.is_atomic else []

    def outboxes(self) -> Sequence[Outbox]:
        has_tables = self.is_atomic and apps.apps_ready and self._has_shared_store()
        return self._tables.in_use if has_tables else ()

    def implicit_connection(self) -> object | None:
        transactions = self.transactions()
        return self._connection_for(transactions) if transactions else None

    def signal_transaction(self) -> AfterCommit | None:
        transactions = self.transactions()
        return partial(after_commit, transactions) if transactions else None

    def submit_many(
        self,
        calls: Sequence[Call[Any]],
        connection: Any,
        store: Callable[[object | None], list[Result[Any]]],
    ) -> list[Result[Any]]:
        given, documents = connection if isinstance(connection, WithDocuments) else (connection, ())
        if not (transactions := self._transactions_of(given)):
            return store(connection)
        usable = self._connection_for(transactions)
        if usable is None:
            if documents:
                self._runtime.transport.write(documents)
            return self._submit_after_commit(calls, transactions)
        results = store(WithDocuments(usable, documents) if documents else usable)
        if isinstance(usable, OutboxSubmit):
            usable.on_stored = partial(_update_handles, calls, results)
        return results

    def _transactions_of(self, given: Any) -> list[Any]:
        """A plain app passes a ``connection=`` to its store, unless that is a test's."""
        if given is None:
            return self.transactions()
        is_djangos = isinstance(given, (BaseDatabaseWrapper, ConnectionProxy))
        if not (is_djangos and self.is_atomic and given.in_atomic_block):
            return []
        is_ours = self.needs_table or not self._has_shared_store()
        return [connections[given.alias]] if is_ours else []

    def _connection_for(self, transactions: Sequence[Any]) -> object | None:
        """The ``connection=`` that makes a job part of these transactions, if one can hold it."""
        if self._runtime.is_eager or any(map(is_in_test_case, transactions)):
            return None
        first, *others = transactions
        if not others and can_store_jobs(first, self._runtime.app):
            return None if self._tables.is_read_only(first) else first
        transactions = [each for each in transactions if each.vendor in VENDORS]
        if not transactions or not self._has_shared_store():
            return None
        if self._tables.are_relayed:
            return self._tables.submit_in(transactions)
        if self.needs_table:
            raise ConfigError(
                f"a job inside atomic() needs the outbox table: add {INTEGRATION!r} to "
                "INSTALLED_APPS and run manage.py migrate, or pass atomic=False to the app"
            )
        return None

    def _has_shared_store(self) -> bool:
        runtime = self._runtime
        return not runtime.is_eager and known_capabilities(runtime.transport).shared

    @property
    def _tables(self) -> DjangoOutboxes:
        runtime, config = self._runtime, self._runtime.config
        if self._known_tables is None or self._known_tables.config is not config:
            with self._lock:
                if self._known_tables is None or self._known_tables.config is not config:
                    self._known_tables = DjangoOutboxes(
                        config, lambda: runtime.transport, is_plain=not self.needs_table
                    )
        return self._known_tables

    def _submit_after_commit(
        self, calls: Sequence[Call[Any]], transactions: Sequence[Any]
    ) -> list[Result[Any]]:
        runtime = self._runtime
        if self._has_shared_store() and runtime.spool is None:
            with within(runtime.config.publish_timeout):
                runtime.job_store.paused()  # In an outage, fail while a rollback is possible.
        prepared = PreparedSubmit(runtime, calls)
        ids = [job.envelope.id for job in prepared.sealed]
        results = [Result(runtime.app, x, y.task) for x, y in zip(ids, prepared.calls, strict=True)]

        def store() -> None:
            stored = prepared.store()
            _update_handles(calls, results, dict(zip(ids, stored, strict=True)))
            try:
                aliases.save(runtime.job_store, prepared.sealed, stored)
            except TransportError as error:  # The jobs are stored, so the request must not fail.
                logger.warning("the ids of merged calls will not lead to their jobs: %s", error)
            if runtime.eager is not None:
                runtime.eager.run(runtime.transport)

        after_commit(transactions, store)
        return results


def _update_handles(
    calls: Sequence[Call[Any]], results: Sequence[Result[Any]], answers: dict[str, Enqueued]
) -> None:
    """A key may match an older job. If the store knows a new id, another relay was faster."""
    for call, result in zip(calls, results, strict=True):
        answer = answers.get(result.id)
        if answer is not None and (answer.job_id != result.id or call.id or call.with_.id):
            result.id, result.created = answer.job_id, answer.created
