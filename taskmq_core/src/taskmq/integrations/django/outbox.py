"""Write jobs in Django's transaction, and relay them to the store when it commits."""

from __future__ import annotations

import logging
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.db import DatabaseError, connections, transaction

from taskmq.client.enqueue import OwnOutbox
from taskmq.client.optional_stores import backlog_cipher
from taskmq.client.outbox import Outbox
from taskmq.client.outbox.backlog import BacklogPart
from taskmq.client.spool import Batch, Forwarder
from taskmq.config import Config
from taskmq.errors import ConfigError, TaskmqError
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed
from taskmq.transactions.django import in_last_transaction
from taskmq.transport import Enqueued, Transport
from taskmq.transport.documents import aliases
from taskmq.transport.earlier_jobs import outside_ids

from .outbox_table import DjangoOutboxTable

__all__ = ["DjangoOutbox", "OutboxSubmit"]

logger = logging.getLogger("taskmq.outbox")

OnStored = Callable[[dict[str, Enqueued]], None]
"""Takes the store's answers, by the ids of the calls."""


class DjangoOutbox(Outbox):
    """The outbox in the database ``alias``."""

    table: DjangoOutboxTable

    def __init__(
        self, alias: str, channel: str, config: Config, store: Callable[[], Transport]
    ) -> None:
        table = DjangoOutboxTable(alias, channel, store, self._uncommitted, config.idle_interval)
        super().__init__(table, f"django:{alias}", config, store, backlog_cipher(config))
        self._thread = _ThisThread()

    def write_in_transaction(
        self,
        jobs: Sequence[Sealed],
        documents: Sequence[DocumentChange],
        now: float,
        on_stored: OnStored,
    ) -> None:
        """Write a batch in this thread's ``atomic()`` block, and relay it after the commit."""
        connection, commit = connections[self.table.alias], self._thread.commit()
        if commit is None or commit.has_happened:
            commit = _Commit(self)
            self._thread.commit = weakref.ref(commit)
        commit.batches.add(self.write(jobs, documents, now, connection))
        commit.listeners.append(on_stored)
        commit.follows_others = commit.follows_others or _follows_others(jobs)
        connection.on_commit(commit.relay)  # again, since a savepoint may discard earlier ones

    def _uncommitted(self) -> set[int]:
        commit = self._thread.commit()
        if commit is None or commit.has_happened:
            return set()
        return commit.batches if connections[self.table.alias].in_atomic_block else set()

    def relay_committed(self, numbers: set[int], *, with_earlier: bool) -> dict[str, Enqueued]:
        """Relay those of the batches that the table has: a savepoint may have discarded some, or
        another relay has taken them. Workers relay whatever this leaves."""
        answers: dict[str, Enqueued] = {}

        def send(batches: Sequence[Batch]) -> None:
            ids = [job.envelope.id for batch in batches for job in batch.jobs]
            answers.update(zip(ids, self._send(batches), strict=True))

        part = BacklogPart(self.table, numbers, with_earlier=with_earlier)
        deadline = time.monotonic() + self._timeout
        try:
            Forwarder("outbox", part, send).forward_all(lambda: time.monotonic() >= deadline)
        except Exception as error:  # The transaction has committed, so its caller must not fail.
            trace = None if isinstance(error, TaskmqError) else error
            logger.warning("jobs wait in the outbox for a worker: %s", error, exc_info=trace)
        return answers

    def _note_duplicates(self, jobs: Sequence[Sealed], stored: Sequence[Enqueued]) -> None:
        aliases.save(self._store(), jobs, stored)


class _Commit:
    """The batches of one transaction. Only its callbacks keep this alive, until a rollback."""

    def __init__(self, outbox: DjangoOutbox) -> None:
        self._outbox = outbox
        self.batches: set[int] = set()
        self.listeners: list[OnStored] = []
        self.follows_others = False
        self.has_happened = False

    def relay(self) -> None:
        if not self.has_happened:
            self.has_happened = True
            answers = self._outbox.relay_committed(self.batches, with_earlier=self.follows_others)
            for listener in self.listeners:
                listener(answers)


class _ThisThread(threading.local):
    def __init__(self) -> None:
        self.commit: Callable[[], _Commit | None] = lambda: None


def _follows_others(jobs: Sequence[Sealed]) -> bool:
    """Whether the store must first get the jobs that earlier transactions have left."""
    is_ordered = any(limit.ordered for job in jobs for limit in job.envelope.limits)
    return is_ordered or bool(outside_ids(jobs))


_unwritten: weakref.WeakValueDictionary[str, OutboxSubmit] = weakref.WeakValueDictionary()
"""By job id: the submits that still wait for another database's commit."""


class OutboxSubmit(OwnOutbox):
    """The ``connection=`` of one submit inside ``atomic()``.

    With transactions on several databases, the jobs are written in the one that commits last.
    """

    def __init__(self, outboxes: dict[Any, DjangoOutbox]) -> None:
        self._outboxes = outboxes
        self.on_stored: OnStored = lambda answers: None

    def put_jobs(
        self, jobs: Sequence[Sealed], documents: Sequence[DocumentChange], now: float
    ) -> list[Enqueued]:
        def write(connection: Any) -> None:
            outbox = self._outboxes[connection]
            outbox.write_in_transaction(jobs, documents, now, lambda each: self.on_stored(each))

        def write_late(connection: Any) -> None:
            """The others have committed, so the job must outlive a refusal, as after a failover."""
            try:
                with transaction.atomic(connection.alias):
                    write(connection)
            except (ConfigError, DatabaseError):
                other = next(each for each in self._outboxes if each is not connection)
                connection.on_commit(partial(transaction.atomic(other.alias)(write), other))

        if jobs:
            next(iter(self._outboxes.values())).check_known(jobs, self._pending)
            if len(self._outboxes) == 1:
                write(*self._outboxes)
            else:
                _unwritten.update((job.envelope.id, self) for job in jobs)
                in_last_transaction(list(self._outboxes), write_late)
        return [Enqueued(job.envelope.id, True) for job in jobs]

    def _pending(self, job_ids: Sequence[str]) -> set[str]:
        found = {each for each in job_ids if each in _unwritten}
        for connection, outbox in self._outboxes.items():
            found |= outbox.table.ids_within(connection, job_ids)
        return found
