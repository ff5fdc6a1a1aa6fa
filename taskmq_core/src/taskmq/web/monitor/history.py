"""Count the outcomes that events report, in the format of the stored history."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from taskmq.admin.history.figures import ErrorGroup, Figures, Histogram
from taskmq.admin.history.writer import HistoryWriter
from taskmq.transport import Documents
from taskmq.transport.event_source import UNKNOWN, JobEvent

from .recent_jobs import ObservedJob

__all__ = ["EventHistory"]

OUTCOMES = ("succeeded", "failed", "retried", "revoked", "expired")
NAME_TIMEOUT = 3.0
"""Seconds that an outcome waits for the event that names its task."""
MAX_UNNAMED = 1_000


class _Outcome(NamedTuple):
    at: float
    job: ObservedJob
    figures: Figures


class EventHistory:
    """Not thread-safe."""

    def __init__(self, store: Documents) -> None:
        self._writer = HistoryWriter(store)
        self._unnamed: deque[_Outcome] = deque()

    def add(self, event: JobEvent, job: ObservedJob, now: float) -> None:
        """Outcomes count at the local time, so that a worker's wrong clock cannot hide them."""
        if event.kind not in OUTCOMES:
            return
        outcome = _Outcome(now, job, _figures(event, job, now))
        if job.record.task == UNKNOWN and len(self._unnamed) < MAX_UNNAMED:
            self._unnamed.append(outcome)
        else:
            self._count(outcome)

    def flush(self, now: float) -> None:
        for _ in range(len(self._unnamed)):
            outcome = self._unnamed.popleft()
            if outcome.job.record.task == UNKNOWN and now - outcome.at < NAME_TIMEOUT:
                self._unnamed.append(outcome)
            else:
                self._count(outcome)
        self._writer.flush(now)

    def _count(self, outcome: _Outcome) -> None:
        record = outcome.job.record
        self._writer.add(outcome.at, record.task, record.queue, outcome.figures)


def _figures(event: JobEvent, job: ObservedJob, now: float) -> Figures:
    if event.kind in ("revoked", "expired"):
        return Figures(cancelled=1)
    figures = Figures(
        succeeded=int(event.kind == "succeeded"),
        failed=int(event.kind == "failed"),
        retried=int(event.kind == "retried"),
    )
    record, runtime = job.record, event.runtime
    if record.started_at is not None and record.started_at <= event.at:
        runtime = event.at - record.started_at if runtime is None else runtime
        if job.sent_at is not None and len(record.history) == figures.retried:  # the first attempt
            figures.wait = Histogram.of([record.started_at - max(job.sent_at, record.visible_at)])
    if runtime is not None:
        figures.run = Histogram.of([runtime])
    if event.failure is not None:
        figures.add_errors(event.failure.type, ErrorGroup(1, int(now), int(now)))
    return figures
