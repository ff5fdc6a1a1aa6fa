"""`Outbox`: write jobs in the caller's transaction, and send committed ones to the store."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from taskmq.base.clock import SystemClock
from taskmq.base.deadlines import within
from taskmq.base.urls import normalized, without_passwords
from taskmq.client.buffered_calls import enqueue_late
from taskmq.client.spool import Batch, BatchRefused, Forwarded, Forwarder
from taskmq.config import Config
from taskmq.errors import ConfigError, MessageError, TransportError, TransportUnavailable
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued, Transport
from taskmq.transport.earlier_jobs import (
    check_known,
    names_earlier_jobs,
    outside_ids,
    with_stored_ids,
)
from taskmq.transport.server_clock import ServerClock, have_instants, shifted

from .backlog import OutboxBacklog, batch_of

if TYPE_CHECKING:
    from taskmq.transport.outbox_table import OutboxTable, Row
    from taskmq.transports.encryption.backlog import BacklogCipher

__all__ = ["Outbox", "open_outbox"]

TABLES = {
    "postgres": "taskmq.transports.postgres.outbox",
    "postgresql": "taskmq.transports.postgres.outbox",
    "sqlite": "taskmq.transports.sqlite.outbox",
}
"""The module that implements the table, by URL scheme."""
REPEAT_WINDOW = 3600.0
"""Seconds for which the store recognizes a job that is relayed again, at least."""


def open_outbox(
    config: Config, store: Callable[[], Transport], channel: str, cipher: BacklogCipher | None
) -> Outbox:
    """The outbox that ``config.outbox`` names. Those with different ``channel`` names share the
    table but not their jobs."""
    url = normalized(str(config.outbox))
    table = importlib.import_module(TABLES[url.partition("://")[0]]).open_outbox(url, channel)
    return Outbox(table, without_passwords(url), config, store, cipher)


class Outbox:
    """A table of jobs in the application's database. Methods raise `TransportError`.

    A row's times are by the database's clock, which its submitter and its relay have in common.
    """

    def __init__(
        self,
        table: OutboxTable,
        url: str,
        config: Config,
        store: Callable[[], Transport],
        cipher: BacklogCipher | None,
    ) -> None:
        self.table = table
        self.url = url
        self.has_shown_jobs = False
        """Whether a handle of this process has found its job here."""
        self.backlog = OutboxBacklog(self.table)
        self.retention = max(config.result_ttl, config.key_ttl)
        """Seconds for which the id of a duplicate leads to the job that owns its key."""
        self._timeout = config.publish_timeout
        self._store = store
        self._cipher = cipher
        self._clock = ServerClock(SystemClock(), partial(table.server_time, None))
        self._forwarder = Forwarder("outbox", self.backlog, self._send)

    def put(
        self,
        jobs: Sequence[Sealed],
        documents: Sequence[DocumentChange],
        now: float,
        connection: object,
    ) -> list[Enqueued]:
        """Write jobs, and documents that the store gets before them, in the caller's transaction.

        Also raises `ConfigError` for a connection that cannot be used.
        """
        self.check_known(jobs, partial(self.table.ids_within, connection))
        if jobs:
            self.write(jobs, documents, now, connection)
        return [Enqueued(job.envelope.id, True) for job in jobs]

    def check_known(
        self, jobs: Sequence[Sealed], pending: Callable[[Sequence[str]], Iterable[str]]
    ) -> None:
        """Raise `UnknownDependency` for an earlier job that is neither pending nor stored."""
        if names_earlier_jobs(jobs):
            # During an outage of the store, the relay finds an unknown id and refuses the batch.
            with suppress(TransportUnavailable), within(self._timeout):
                check_known(jobs, pending, self._store())

    def write(
        self,
        jobs: Sequence[Sealed],
        documents: Sequence[DocumentChange],
        now: float,
        connection: object,
    ) -> int:
        """`put` without its check. Return the number of the batch."""
        rows = [_repeatable(job) for job in jobs]
        if have_instants(rows):
            rows = _later(rows, self._clock.offset(partial(self.table.server_time, connection)))
        if self._cipher is not None:
            rows = self._cipher.encrypt(rows)
            documents = self._cipher.encrypt_documents(documents)
        return self.backlog.put(rows, documents, now, connection)

    def flush(self, should_stop: Callable[[], bool] = lambda: False) -> Forwarded:
        """Relay the committed jobs now, in order. Several processes can do this at once."""
        return self._forwarder.forward_all(should_stop)

    def relay_for_revoke(self, job_ids: Collection[str]) -> None:
        """Relay the batches of these jobs out of turn, so that the store can revoke them. These
        jobs do not count towards a queue's capacity."""
        for number in sorted({row.batch for row in self.table.with_ids(list(job_ids))}):
            if rows := self.table.of_batches([number]):
                batch = batch_of(rows)
                jobs = [
                    Sealed(job.envelope, job.data) if job.envelope.id in job_ids else job
                    for job in batch.jobs
                ]
                self._send([replace(batch, jobs=tuple(jobs))])
                self.backlog.remove([batch])

    def rows_of(self, job_ids: Sequence[str]) -> list[Row]:
        """The rows of these jobs, decrypted if possible."""
        rows, cipher = self.table.with_ids(job_ids), self._cipher
        if cipher is None:
            return rows
        return [row._replace(envelope=cipher.decrypt_envelope(row.envelope)) for row in rows]

    def close(self) -> None:
        self.table.close()

    def _send(self, batches: Sequence[Batch]) -> list[Enqueued]:
        store = self._store()
        jobs = [job for batch in batches for job in batch.jobs]
        if self._cipher is not None:
            jobs = self._cipher.decrypt(jobs)
        if have_instants(jobs):
            jobs = _later(jobs, -self._clock.offset())
        earlier = self.table.with_ids(outside_ids(jobs))
        jobs = with_stored_ids(jobs, {row.id: row.stored_as for row in earlier if row.stored_as})
        documents = [each for batch in batches for each in batch.documents]
        try:
            with within(self._timeout):
                if documents:
                    store.write(documents)
                stored = enqueue_late(store, jobs)
        except (ConfigError, MessageError, TransportError) as error:
            if isinstance(error, TransportError) and type(error) is not TransportError:
                raise  # the forwarder tells these apart
            store.get([jobs[0].envelope.id])  # raises if the store is at fault, not the jobs
            raise BatchRefused(str(error)) from error
        self._note_duplicates(jobs, stored)
        return stored

    def _note_duplicates(self, jobs: Sequence[Sealed], stored: Sequence[Enqueued]) -> None:
        for job, known in zip(jobs, stored, strict=True):
            if known.job_id != job.envelope.id:
                self.table.mark_duplicate(job.envelope.id, known.job_id)


def _repeatable(job: Sealed) -> Sealed:
    """The job, with an idempotency key if the store may soon have no record with its id.

    Two relays can send one row. The store ignores an id only while it has the record, and a call
    that is merged into a unique job never gets one. A key outlives the record.
    """
    envelope = job.envelope
    has_record = envelope.result_ttl >= REPEAT_WINDOW and envelope.unique is None
    if envelope.key is not None or has_record:
        return job
    key = f"outbox:{envelope.id}:{envelope.enqueued_at}"  # a later call may reuse the id
    keyed = msgspec.structs.replace(envelope, key=key, key_ttl=REPEAT_WINDOW)
    return Sealed(keyed, msgspec.json.encode(keyed), job.capacity)


def _later(jobs: list[Sealed], seconds: float) -> list[Sealed]:
    """The jobs for a clock that is ``seconds`` ahead. Those without a delay or expiry stay."""

    def convert(job: Sealed) -> Sealed:
        envelope = shifted(job.envelope, seconds)
        envelope = msgspec.structs.replace(envelope, enqueued_at=envelope.enqueued_at + seconds)
        return Sealed(envelope, msgspec.json.encode(envelope), job.capacity)

    return [convert(job) if have_instants((job,)) else job for job in jobs] if seconds else jobs
