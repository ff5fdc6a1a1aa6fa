"""Convert between jobs and the rows of the outbox table."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

import msgspec

from taskmq.client.spool import Batch, Refused
from taskmq.errors import MessageError
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed, load
from taskmq.jobs.limits import Capacity
from taskmq.records import Failure, JobRecord
from taskmq.states import JobState
from taskmq.transport.outbox_table import PAGE, OutboxTable, Row

__all__ = ["BacklogPart", "OutboxBacklog", "OutboxStatus", "batch_of", "record_of"]

logger = logging.getLogger("taskmq.outbox")


class _Extras(msgspec.Struct, omit_defaults=True):
    """What a row holds besides the envelope. A batch's documents are in its first row."""

    capacity: Capacity | None = None
    documents: tuple[DocumentChange, ...] = ()


UNREADABLE = (MessageError, msgspec.DecodeError)


@dataclass(frozen=True)
class OutboxStatus:
    """The numbers of committed jobs in an outbox, and when the oldest waiting one was submitted."""

    waiting: int
    refused: int
    oldest_at: float | None

    def __add__(self, other: OutboxStatus) -> OutboxStatus:
        oldest_at = min(
            (x for x in (self.oldest_at, other.oldest_at) if x is not None), default=None
        )
        return OutboxStatus(self.waiting + other.waiting, self.refused + other.refused, oldest_at)


class OutboxBacklog:
    """The outbox table as a `taskmq.client.spool.Backlog`. Methods raise `TransportError`."""

    def __init__(self, table: OutboxTable) -> None:
        self.table = table

    def put(
        self,
        jobs: Sequence[Sealed],
        documents: Sequence[DocumentChange],
        now: float,
        connection: object,
    ) -> int:
        """Write one batch in the caller's transaction. Return its number."""
        rows = []
        for position, job in enumerate(jobs):
            extras = _Extras(job.capacity, () if position else tuple(documents))
            data = msgspec.json.encode(extras) if extras.capacity or extras.documents else None
            rows.append((job.envelope.id, job.envelope.workflow, job.data, data))
        return self.table.insert(rows, now, connection)

    def batches(self, after: int, jobs: int) -> list[Batch]:
        found: list[Batch] = []
        while not found and (rows := self._next_rows(after, jobs)):
            for number, members in groupby(rows, key=lambda row: row.batch):
                try:
                    found.append(batch_of(list(members)))
                except UNREADABLE as error:
                    self.table.refuse(number, str(error))
                    logger.error("outbox: batch %d is unreadable and remains: %s", number, error)
        return found

    def _next_rows(self, after: int, jobs: int) -> list[Row]:
        return self.table.next_batches(after, jobs)

    def remove(self, batches: Iterable[Batch]) -> None:
        self.table.remove([batch.number for batch in batches])

    def refuse(self, batch: Batch, reason: str) -> None:
        self.table.refuse(batch.number, reason)

    def holds_any(self, job_ids: Sequence[str]) -> bool:
        rows = self.table.with_ids(job_ids)
        return any(row.refused is None and row.stored_as is None for row in rows)

    def waiting(self) -> int:
        return self.table.waiting()[0]

    def status(self) -> OutboxStatus:
        waiting, oldest_at = self.table.waiting()
        return OutboxStatus(waiting, self.table.count_refused(), oldest_at)

    def refused(self) -> list[Refused]:
        """The jobs that the store refused, oldest first."""
        pairs = [(row, record_of(row)) for row in self.table.refused()]
        return [
            Refused(row.id, job.task, job.queue, row.created_at, row.refused or "", job.envelope)
            for row, job in pairs
        ]

    def reconsider(self) -> int:
        """Let refused jobs be relayed again. Return the count."""
        return self.table.reconsider()

    def discard(self, job_ids: Sequence[str]) -> int:
        """Delete jobs. Return the count."""
        return self.table.discard(job_ids)


class BacklogPart(OutboxBacklog):
    """The batches of one commit, for one pass. ``with_earlier`` adds those with lower numbers."""

    def __init__(self, table: OutboxTable, numbers: Collection[int], *, with_earlier: bool) -> None:
        super().__init__(table)
        self._unread = sorted(numbers)
        self._with_earlier = with_earlier

    def _next_rows(self, after: int, jobs: int) -> list[Row]:
        if self._with_earlier:
            return [row for row in super()._next_rows(after, jobs) if row.batch <= self._unread[-1]]
        rows: list[Row] = []
        while self._unread and not rows:
            rows, self._unread = self.table.of_batches(self._unread[:PAGE]), self._unread[PAGE:]
        return rows

    def waiting(self) -> int:
        """Not counted: the caller leaves them to the workers."""
        return 0


def batch_of(rows: Sequence[Row]) -> Batch:
    """The batch that these rows make up. Raises `MessageError` or ``msgspec.DecodeError``."""
    extras = [msgspec.json.decode(row.extras or b"{}", type=_Extras) for row in rows]
    jobs = [
        Sealed(load(row.envelope), row.envelope, extra.capacity)
        for row, extra in zip(rows, extras, strict=True)
    ]
    return Batch(rows[0].batch, tuple(jobs), extras[0].documents)


def record_of(row: Row) -> JobRecord:
    """The record of a job in the outbox: QUEUED or WAITING, or FAILED if the store refused it."""
    record = JobRecord(
        id=row.id,
        task="",
        queue="",
        state=JobState.QUEUED,
        priority=0,
        attempt=1,
        deliveries=0,
        reclaims=0,
        max_deliveries=0,
        enqueued_at=row.created_at,
        visible_at=row.created_at,
        envelope=row.envelope,
    )
    try:
        job = load(row.envelope)
    except MessageError:
        pass  # the relay refuses it
    else:
        record = msgspec.structs.replace(
            record,
            task=job.task,
            queue=job.queue,
            state=JobState.WAITING if job.after else JobState.QUEUED,
            priority=job.priority,
            max_deliveries=job.max_deliveries,
            visible_at=max(row.created_at, job.eta or 0.0),
            expires_at=job.expires_at,
            workflow=job.workflow,
        )
    if row.refused is None:
        return record
    message = f"the store refused this job, which remains in the outbox: {row.refused}"
    return msgspec.structs.replace(
        record,
        state=JobState.FAILED,
        dead_reason="outbox_refused",
        failure=Failure(type="taskmq.errors.TransportError", message=message),
    )
