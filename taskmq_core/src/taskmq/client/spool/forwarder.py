"""Move batches of jobs from a backlog, the spool file or the outbox, to the store."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from taskmq.errors import (
    IdempotencyConflict,
    QueueFull,
    TransportError,
    UnknownDependency,
    UnsupportedJob,
)

from .file import Batch

__all__ = ["Backlog", "BatchRefused", "Forwarded", "Forwarder"]

CHUNK = 500
"""About how many jobs are forwarded at once."""


class BatchRefused(TransportError):
    """The store works, but does not accept these jobs."""


JOB_ERRORS = (BatchRefused, IdempotencyConflict, UnknownDependency, UnsupportedJob)
"""Errors caused by the jobs, not by an outage."""


@dataclass(frozen=True)
class Forwarded:
    """The counts of a forwarding pass. ``waiting`` jobs are still in the backlog."""

    stored: int = 0
    refused: int = 0
    waiting: int = 0


class Backlog(Protocol):
    """Numbered batches that wait to be stored. `SpoolFile` documents the methods."""

    def batches(self, after: int, jobs: int) -> list[Batch]: ...
    def remove(self, batches: Iterable[Batch]) -> None: ...
    def refuse(self, batch: Batch, reason: str) -> None: ...
    def holds_any(self, job_ids: Sequence[str]) -> bool: ...
    def waiting(self) -> int: ...


class Forwarder:
    """Stores batches in order, and removes each only after the store has it.

    ``send`` stores batches atomically, and raises as `taskmq.transport.Producer.enqueue` does.
    ``name`` is the backlog's name in log messages.
    """

    def __init__(
        self, name: str, backlog: Backlog, send: Callable[[Sequence[Batch]], object]
    ) -> None:
        self._name = name
        self._backlog = backlog
        self._send = send
        self._logger = logging.getLogger(f"taskmq.{name}")

    def forward_all(self, should_stop: Callable[[], bool] = lambda: False) -> Forwarded:
        """Forward until only jobs for full queues remain. Raises `TransportError` in an outage."""
        stored = refused = after = 0
        full: set[str] = set()  # full queues; their later jobs must wait too
        waiting_keys: set[str] = set()  # the same for the ordered keys of the jobs that wait
        # Reading restarts at the first batch until one has to stay: in the outbox, a batch with a
        # lower number appears when its transaction commits.
        while not should_stop() and (batches := self._backlog.batches(after, CHUNK)):
            is_blocked = any(_must_wait(batch, full, waiting_keys) for batch in batches)
            if not is_blocked and self._store(batches):
                stored += sum(len(batch.jobs) for batch in batches)
                continue
            for batch in batches:
                outcome = self._forward(batch, full, waiting_keys)
                stored += outcome.stored
                refused += outcome.refused
                if outcome.waiting:
                    after = batch.number
                    waiting_keys |= _ordered_keys(batch)
        return Forwarded(stored, refused, self._backlog.waiting())

    def _store(self, batches: Sequence[Batch]) -> bool:
        """Store the batches in one call. Return false if any is rejected."""
        try:
            self._send(batches)
        except (QueueFull, *JOB_ERRORS):
            return False
        self._backlog.remove(batches)
        return True

    def _forward(self, batch: Batch, full: set[str], waiting_keys: set[str]) -> Forwarded:
        if batch.queues & full:
            full |= batch.queues
        if _must_wait(batch, full, waiting_keys):
            return Forwarded(waiting=len(batch.jobs))
        try:
            self._send([batch])
        except QueueFull as error:
            if _never_fits(batch, error):
                return self._refuse(batch, error)
            full |= {error.queue, *batch.queues}
            return Forwarded(waiting=len(batch.jobs))
        except JOB_ERRORS as error:
            return self._refuse(batch, error)
        self._backlog.remove([batch])
        return Forwarded(stored=len(batch.jobs))

    def _refuse(self, batch: Batch, error: TransportError) -> Forwarded:
        own = {job.envelope.id for job in batch.jobs}
        others = [each.job for job in batch.jobs for each in job.envelope.after]
        if isinstance(error, UnknownDependency) and self._backlog.holds_any(
            [job_id for job_id in others if job_id not in own]
        ):
            return Forwarded(waiting=len(batch.jobs))  # until its dependency is forwarded
        self._backlog.refuse(batch, str(error))
        self._logger.error(
            "%s: %d jobs were refused and remain in the %s: %s",
            self._name,
            len(batch.jobs),
            self._name,
            error,
        )
        return Forwarded(refused=len(batch.jobs))


def _must_wait(batch: Batch, full: set[str], waiting_keys: set[str]) -> bool:
    return bool(batch.queues & full or (waiting_keys and waiting_keys & _ordered_keys(batch)))


def _ordered_keys(batch: Batch) -> set[str]:
    return {limit.key for job in batch.jobs for limit in job.envelope.limits if limit.ordered}


def _never_fits(batch: Batch, full: QueueFull) -> bool:
    """Whether the batch alone exceeds the queue's capacity."""
    envelopes = [job.envelope for job in batch.jobs]
    return sum(each.queue == full.queue and not each.after for each in envelopes) > full.capacity
