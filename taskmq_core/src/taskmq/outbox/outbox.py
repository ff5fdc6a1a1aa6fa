"""`Outbox`: write jobs in the caller's transaction, and send committed ones to the store."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from taskmq.config import Config
from taskmq.envelope import Sealed
from taskmq.errors import ConfigError, MessageError, TransportError, TransportUnavailable
from taskmq.model.documents import DocumentChange
from taskmq.model.earlier_jobs import check_known, names_earlier_jobs, outside_ids, with_stored_ids
from taskmq.model.late_calls import enqueue_late
from taskmq.spool import Batch, BatchRefused, Forwarded, Forwarder
from taskmq.support.deadlines import within
from taskmq.support.urls import normalized, without_passwords
from taskmq.transport import Enqueued, Transport

from .backlog import OutboxBacklog, batch_of

if TYPE_CHECKING:
    from taskmq.encryption.backlog import BacklogCipher
    from taskmq.model.outbox_table import OutboxTable, Row

__all__ = ["Outbox"]

TABLES = {
    "postgres": "taskmq.transports.postgres.outbox",
    "postgresql": "taskmq.transports.postgres.outbox",
    "sqlite": "taskmq.transports.sqlite.outbox",
}
"""The module that implements the table, by URL scheme."""
REPEAT_WINDOW = 3600.0
"""Seconds for which the store recognizes a job that is relayed again, at least."""


class Outbox:
    """The table ``config.outbox`` in the application's database. Methods raise `TransportError`.

    Outboxes with different ``channel`` names share the table but not their jobs.
    """

    def __init__(
        self,
        config: Config,
        store: Callable[[], Transport],
        channel: str = "",
        cipher: BacklogCipher | None = None,
    ) -> None:
        url = normalized(str(config.outbox))
        module = importlib.import_module(TABLES[url.partition("://")[0]])
        self.url = without_passwords(url)
        self.table: OutboxTable = module.open_outbox(url, channel)
        self.backlog = OutboxBacklog(self.table)
        self.retention = max(config.result_ttl, config.key_ttl)
        """Seconds for which the id of a duplicate leads to the job that owns its key."""
        self._timeout = config.publish_timeout
        self._store = store
        self._cipher = cipher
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
        if names_earlier_jobs(jobs):
            # During an outage of the store, the relay finds an unknown id and refuses the batch.
            with suppress(TransportUnavailable), within(self._timeout):
                check_known(jobs, partial(self.table.ids_within, connection), self._store())
        if jobs:
            rows = [_repeatable(job) for job in jobs]
            if self._cipher is not None:
                rows = self._cipher.encrypt(rows)
                documents = self._cipher.encrypt_documents(documents)
            self.backlog.put(rows, documents, now, connection)
        return [Enqueued(job.envelope.id, True) for job in jobs]

    def flush(self, should_stop: Callable[[], bool] = lambda: False) -> Forwarded:
        """Relay the committed jobs now, in order. Several processes can do this at once."""
        return self._forwarder.forward_all(should_stop)

    def relay_for_revoke(self, job_ids: Collection[str]) -> None:
        """Relay the batches of these jobs out of turn, so that the store can revoke them. These
        jobs do not count towards a queue's capacity."""
        for number in sorted({row.batch for row in self.table.with_ids(list(job_ids))}):
            if rows := self.table.of_batch(number):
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

    def _send(self, batches: Sequence[Batch]) -> None:
        store = self._store()
        jobs = [job for batch in batches for job in batch.jobs]
        if self._cipher is not None:
            jobs = self._cipher.decrypt(jobs)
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
        for job, known in zip(jobs, stored, strict=True):
            if known.job_id != job.envelope.id:
                self.table.mark_duplicate(job.envelope.id, known.job_id)


def _repeatable(job: Sealed) -> Sealed:
    """The job, with an idempotency key if its record is deleted soon after it has run.

    A relay that dies before it deletes a row sends the job again. The store ignores an id only
    while it has the record, but a key outlives the record.
    """
    envelope = job.envelope
    if envelope.key is not None or envelope.result_ttl >= REPEAT_WINDOW:
        return job
    key = f"outbox:{envelope.id}:{envelope.enqueued_at}"  # a later call may reuse the id
    keyed = msgspec.structs.replace(envelope, key=key, key_ttl=REPEAT_WINDOW)
    return Sealed(keyed, msgspec.json.encode(keyed), job.capacity)
