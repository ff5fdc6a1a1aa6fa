"""Detect tasks that wait for results in every slot that could produce them."""

from __future__ import annotations

import time
from contextlib import suppress

import msgspec

from taskmq.admin.diagnosis import Situation
from taskmq.errors import ResultTimeout, TransportError
from taskmq.jobs.documents import Document, DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport

__all__ = ["SlotWait"]

KIND = "slot_wait"
MAX_AGE = 10.0
"""Seconds after which a wait that has not been renewed no longer counts."""


class _Record(msgspec.Struct):
    workers: list[str]
    at: float


class SlotWait:
    """A task's wait, without a timeout, for a job that needs a slot of the task's own worker.

    Such waits are recorded in the store, because the slots may be in different processes. The
    workers of a queue are deadlocked once they have as many waits as slots.
    """

    def __init__(self, store: Transport, job_id: str, worker: str) -> None:
        self._store = store
        self._job_id = job_id
        self._worker = worker
        self._is_recorded = False

    def check(self, needed: JobRecord, situation: Situation) -> None:
        """Raise `ResultTimeout` in a deadlock. ``needed`` is the job that has to run next."""
        serving = situation.serving(needed.queue)
        workers = sorted(each.id for each in serving)
        if needed.state not in (JobState.QUEUED, JobState.RETRYING) or self._worker not in workers:
            self.close()
            return
        slots = sum(each.concurrency for each in serving)
        if slots == 1 or self._count_waits(workers) >= slots:
            held = "the only slot" if slots == 1 else f"one of {slots} slots, all of which wait,"
            raise ResultTimeout(
                f"deadlock: job {needed.id} ({needed.task}) cannot start, because this task holds "
                f"{held} of the queue {needed.queue!r}. Wait with current_task().run(...), which "
                "frees the slot, or use a workflow, or give that job a queue with its own worker"
            )

    def close(self) -> None:
        """Delete the wait's record, if it has one."""
        if self._is_recorded:
            with suppress(TransportError):  # It stops counting after `MAX_AGE`.
                self._store.write(list(map(_deletion, self._store.documents(KIND, [self._job_id]))))
                self._is_recorded = False

    def _count_waits(self, workers: list[str]) -> int:
        """Renew this wait, delete outdated ones, and count those that need the same workers."""
        now, count, expected = time.time(), 1, None
        changes: list[DocumentChange] = []
        try:
            for document in self._store.documents(KIND):
                record = msgspec.json.decode(document.data, type=_Record)
                if document.name == self._job_id:
                    expected = document.revision
                elif now - record.at > MAX_AGE:
                    changes.append(_deletion(document))
                elif record.workers == workers:
                    count += 1
            data = msgspec.json.encode(_Record(workers, now))
            self._is_recorded = True
            self._store.write([*changes, _change(self._job_id, data, expected)])
        except TransportError:  # The wait goes on through an outage, and is checked again.
            return 0
        return count


def _deletion(document: Document) -> DocumentChange:
    return _change(document.name, None, document.revision)


def _change(name: str, data: bytes | None, expected: str | None) -> DocumentChange:
    return DocumentChange(kind=KIND, name=name, data=data, revision=new_id(), expected=expected)
