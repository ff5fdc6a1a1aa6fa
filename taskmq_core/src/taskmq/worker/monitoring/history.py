"""Collect a worker's outcomes, and write them to the stored history in batches."""

from __future__ import annotations

import logging
import threading
from collections import defaultdict
from collections.abc import Sequence

from taskmq.admin.history.figures import ErrorGroup, Figures, Histogram
from taskmq.admin.history.periods import MINUTE
from taskmq.admin.history.writer import HistoryWriter
from taskmq.base.clock import Clock
from taskmq.base.deadlines import within
from taskmq.errors import MessageError, TransportError, TransportUnavailable, WorkerLost
from taskmq.execution.dedup import is_final
from taskmq.execution.executor import Outcome, never_ran
from taskmq.execution.timings import Times, add_times
from taskmq.jobs.envelope import load
from taskmq.jobs.failures import type_of
from taskmq.records import Dropped
from taskmq.transport import Ack, DeadLetter, Delegate, Documents, Nack, RetryLater, Revoke

__all__ = ["HistoryRecorder"]

logger = logging.getLogger("taskmq.worker")

MAX_SAMPLES = 4096
"""Outcomes whose times are kept as numbers before they become histograms."""
LOST = type_of(WorkerLost())
"""The error type of an attempt that ended with its process."""
FLUSH_TIMEOUT = 2.0
"""Seconds. The thread that flushes also renews the leases."""


class HistoryRecorder:
    """The worker's loop reports outcomes, and another thread calls `flush`."""

    def __init__(self, store: Documents, clock: Clock, *, timeout: float = FLUSH_TIMEOUT) -> None:
        self._clock = clock
        self._timeout = min(timeout, FLUSH_TIMEOUT)
        self._writer = HistoryWriter(store)
        self._has_warned = False
        self._was_failing = False
        self._flushing = threading.Lock()
        self._lock = threading.Lock()
        self._minute = MINUTE.period(clock.now()).start
        self._times: Times = {}
        self._samples = 0
        self._figures: dict[tuple[int, str, str], Figures] = defaultdict(Figures)

    def on_outcomes(self, outcomes: Sequence[Outcome]) -> None:
        now = self._clock.now()
        with self._lock:
            if not 0 <= now - self._minute < MINUTE.seconds or self._samples > MAX_SAMPLES:
                self._fold(now)
            self._samples += len(outcomes)
            for outcome, task in add_times(self._times, outcomes, now):
                figures = self._figures[self._minute, task, outcome.settlement.delivery.queue]
                figures.succeeded -= bool(outcome.runtime)  # `_fold` counts each run as one
                if type(outcome.settlement) is Ack:
                    figures.succeeded += 1
                else:
                    _count(figures, outcome, now)

    def on_dropped(self, dropped: Sequence[Dropped]) -> None:
        now = self._clock.now()
        with self._lock:
            for job in dropped:
                figures = self._figures[MINUTE.period(now).start, job.task, job.queue]
                if job.reason in ("expired", "revoked"):
                    figures.cancelled += 1
                else:
                    figures.failed += 1
                    figures.add_errors(job.reason, ErrorGroup(1, int(now), int(now)))

    def flush_first_failure(self) -> None:
        """Flush early when failures begin, so that the dashboard does not go on showing none."""
        with self._lock:
            is_first = not self._was_failing and _has_failures(self._figures)
        if is_first:
            self.flush()

    def flush(self) -> None:
        """Write what was collected. If the store does not take it, the next flush tries again."""
        with self._flushing:
            now = self._clock.now()
            with self._lock:
                self._fold(now)
                collected, self._figures = self._figures, defaultdict(Figures)
                self._was_failing = _has_failures(collected)
            for (minute, task, queue), figures in collected.items():
                if figures.attempts or figures.run.counts:
                    self._writer.add(minute, task, queue, figures)
            try:
                with within(self._timeout):
                    self._writer.flush(now)
            except TransportUnavailable as error:  # the loop reports an outage
                logger.debug("cannot store the history: %s", error)
            except TransportError as error:
                level = logging.DEBUG if self._has_warned else logging.WARNING
                logger.log(level, "cannot store the history; jobs are not affected: %s", error)
                self._has_warned = True

    def _fold(self, now: float) -> None:
        """Turn the samples into the figures of their minute, and begin the current one."""
        for (queue, task), (runs, waits) in self._times.items():
            timed = Figures(succeeded=len(runs), run=Histogram.of(runs), wait=Histogram.of(waits))
            self._figures[self._minute, task, queue].add(timed)
        self._times, self._samples = {}, 0
        self._minute = MINUTE.period(now).start


def _has_failures(collected: dict[tuple[int, str, str], Figures]) -> bool:
    return any(figures.failed for figures in collected.values())


def _is_dead_lettered(lost: Nack) -> bool:
    """Whether the store makes a dead letter of the job, instead of delivering it again."""
    try:
        return is_final(lost, load(lost.delivery.envelope))
    except MessageError:
        return False


def _count(figures: Figures, outcome: Outcome, now: float) -> None:
    """A job that was deferred or released made no attempt. One that never ran is a dropped job."""
    settlement = outcome.settlement
    if isinstance(settlement, DeadLetter) and never_ran(settlement):
        return
    if isinstance(settlement, DeadLetter | RetryLater):
        figures.add_errors(settlement.failure.type, ErrorGroup(1, int(now), int(now)))
    elif isinstance(settlement, Delegate) and settlement.error_type:
        figures.add_errors(settlement.error_type, ErrorGroup(1, int(now), int(now)))
    if isinstance(settlement, DeadLetter):
        figures.failed += 1
    elif isinstance(settlement, RetryLater) or (
        isinstance(settlement, Delegate) and settlement.is_retry
    ):
        figures.retried += 1
    elif isinstance(settlement, Delegate):
        figures.succeeded += 1
    elif isinstance(settlement, Nack):
        is_dead = _is_dead_lettered(settlement)
        figures.failed += is_dead
        figures.lost += not is_dead
        figures.add_errors(LOST, ErrorGroup(1, int(now), int(now)))
    elif isinstance(settlement, Revoke) and outcome.runtime:
        figures.cancelled += 1
