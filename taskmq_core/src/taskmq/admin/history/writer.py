"""Add batches of figures to the stored periods, each exactly once."""

from __future__ import annotations

import os
from typing import NamedTuple

from taskmq.jobs.documents import Document, DocumentChange
from taskmq.transport import Documents, memory_limit

from .documents import KIND, Header, Stored, encode, parse
from .figures import MAX_ROWS, Figures, Rows, figures_of
from .periods import DAY, TIERS, Period

__all__ = ["HistoryWriter"]

ROUNDS = 3
"""Attempts in one flush. A batch that still conflicts with other workers waits for the next."""
REMEMBERED_BATCHES = 16
MAX_UNSENT = 100
"""Periods that are kept in memory during an outage. The oldest minutes are dropped first."""
MAX_PER_WRITE = 10
MEMORY_SHARE = 0.1
"""The part of a server's memory limit that the history may fill. Jobs need the rest."""
ROW_BYTES = 65 * sum(tier.slots for tier in TIERS)
"""The usual size of one task and queue that appear in every period."""


class _Batch(NamedTuple):
    id: str
    rows: Rows


class HistoryWriter:
    """Not thread-safe."""

    def __init__(self, store: Documents) -> None:
        self._store = store
        self._open: dict[Period, Rows] = {}
        # A batch whose write may have happened must not change until that is known.
        self._sending: dict[Period, _Batch] = {}

    def add(self, at: float, task: str, queue: str, figures: Figures) -> None:
        for tier in TIERS:
            figures_of(self._open.setdefault(tier.period(at), {}), task, queue).add(figures)
        while len(self._open) > MAX_UNSENT:
            del self._open[min(self._open, key=lambda each: (each.tier.seconds, each.start))]

    def flush(self, now: float) -> None:
        """Store what was added. Raises `TransportError`; a later flush then sends the rest."""
        conflicts = 0
        while (self._open or self._sending) and conflicts < ROUNDS:
            for period in list(self._open):
                is_free = all(each.slot != period.slot for each in self._sending)
                if is_free and len(self._sending) < MAX_PER_WRITE:
                    self._sending[period] = _Batch(os.urandom(6).hex(), self._open.pop(period))
            self._send(now)
            conflicts += bool(self._sending)

    def _send(self, now: float) -> None:
        documents = self._store.documents(KIND, [each.slot for each in self._sending])
        by_slot = {each.name: each for each in documents}
        changes, limit = {}, memory_limit(self._store)
        most = MAX_ROWS if limit is None else min(MAX_ROWS, int(limit * MEMORY_SHARE / ROW_BYTES))
        for period, batch in list(self._sending.items()):
            max_rows = MAX_ROWS if period.tier == DAY else most
            change = _change(period, batch, by_slot.get(period.slot), now, max_rows)
            if change is None:
                del self._sending[period]
            else:
                changes[period] = change
        written = self._store.write(list(changes.values())) if changes else []
        for period, is_written in zip(changes, written, strict=True):
            if is_written:
                del self._sending[period]


def _change(
    period: Period, batch: _Batch, document: Document | None, now: float, max_rows: int
) -> DocumentChange | None:
    """``None`` if the batch is stored already, or too old to be kept."""
    stored = None if document is None else parse(document)
    if not period.tier.keeps(period.start, now) or (stored and batch.id in stored.header.batches):
        return None
    if stored is None or stored.header.start != period.start:
        stored = Stored(Header(start=period.start))
    header, rows = stored.header, stored.rows()
    for task, queues in batch.rows.items():
        for queue, figures in queues.items():
            _add(figures_of(rows, task, queue, max_rows), figures)
            _add(header.total, figures)
    header.total.errors = {}
    header.batches = [*header.batches, batch.id][-REMEMBERED_BATCHES:]
    return DocumentChange(
        kind=KIND,
        name=period.slot,
        data=encode(header, rows),
        revision=batch.id,
        expected=None if document is None else document.revision,
    )


def _add(target: Figures, figures: Figures) -> None:
    target.add(figures)
    target.run.round()
    target.wait.round()
