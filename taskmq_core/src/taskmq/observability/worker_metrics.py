"""Count a worker's jobs in its main process, so that no count is lost with a child process."""

from __future__ import annotations

import math
import threading
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from taskmq.execution.builtin_tasks import BUILTIN_TASKS
from taskmq.execution.executor import Outcome, never_ran
from taskmq.execution.timings import Times, add_times, headers_of
from taskmq.hooks import WorkerHook
from taskmq.records import Dropped
from taskmq.steps.methods import STEP_TASKS
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Nack,
    RetryLater,
    Revoke,
    Settlement,
)

from .labels import MAX_QUEUES, OTHER, BoundedLabel

if TYPE_CHECKING:
    from taskmq.worker import Worker, WorkerReport

__all__ = ["WorkerMetrics"]

BUCKETS = (0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0, math.inf)
MAX_TASKS = 1000
MAX_REASONS = 20
Counts = dict[tuple[str, str, str | None], int]
"""Settlements by queue, task and outcome."""
OUTCOMES: dict[type, str] = {
    Ack: "succeeded",
    DeadLetter: "failed",
    RetryLater: "retried",
    Nack: "lost",
    Revoke: "revoked",
    Defer: "deferred",
    Delegate: "delegated",
}


class _Histogram:
    """Takes a batch at a time: `prometheus_client.Histogram` locks twice for each value."""

    def __init__(self) -> None:
        self.cumulative = [0] * len(BUCKETS)
        self.total = 0.0

    def add(self, values: list[float]) -> None:
        """Negative values, from clock skew between hosts, count as 0."""
        values.sort()
        self.total += sum(values[bisect_right(values, 0.0) :])
        for index, bound in enumerate(BUCKETS):
            self.cumulative[index] += bisect_right(values, bound)


class WorkerMetrics(WorkerHook):
    """A worker hook and a Prometheus collector: outcomes, wait and run times, and lost leases.

    >>> metrics = WorkerMetrics()
    >>> app.add_hook(metrics)
    >>> prometheus_client.REGISTRY.register(metrics)
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._workers: list[Worker] = []
        self._queue_label = BoundedLabel(MAX_QUEUES)
        self._task_label = BoundedLabel(MAX_TASKS)
        self._reason_label = BoundedLabel(MAX_REASONS)
        self._outcomes: Counter[tuple[str, ...]] = Counter()
        self._dropped: Counter[tuple[str, ...]] = Counter()
        self._lease_losses = 0
        # The last batch of outcomes and its counts, if all succeeded. It is usually settled next.
        self._successes: tuple[list[Settlement], Counts] = ([], {})
        self._waits: dict[tuple[str, str], _Histogram] = defaultdict(_Histogram)
        self._runs: dict[tuple[str, str], _Histogram] = defaultdict(_Histogram)

    def on_start(self, worker: Worker) -> None:
        self._workers = [*self._workers, worker]
        with self._lock:  # so that a task's first failure after a restart is an increase
            for task in worker.app.tasks:
                queue = task.policy.queue or worker.app.config.default_queue
                if task.name not in BUILTIN_TASKS and queue in worker.queues:
                    self._labels(worker, queue, task.name)

    def on_stop(self, worker: Worker, report: WorkerReport) -> None:
        self._workers = [each for each in self._workers if each is not worker]

    def on_outcomes(self, worker: Worker, outcomes: Sequence[Outcome]) -> None:
        settlements = [outcome.settlement for outcome in outcomes]
        times: Times = {}
        others = add_times(times, outcomes, worker.app._runtime.clock.now())
        counts: Counts = {(*key, "succeeded"): len(runs) for key, (runs, _) in times.items()}
        if not others:
            self._successes = settlements, counts
        with self._lock:
            for key, (runs, waits) in times.items():
                labels = self._labels(worker, *key)
                self._runs[labels].add(runs)
                if waits:
                    self._waits[labels].add(waits)

    def on_settled(self, worker: Worker, settlements: Sequence[Settlement]) -> None:
        (counted, counts), self._successes = self._successes, ([], {})
        if settlements != counted:
            counts = Counter(
                (each.delivery.queue, header.task, _outcome(each, header.task))
                for each, header in zip(settlements, headers_of(settlements), strict=True)
            )
        with self._lock:
            for (queue, task, outcome), count in counts.items():
                if outcome is not None:
                    key = (*self._labels(worker, queue, task), outcome)
                    self._outcomes[key] += count

    def on_dropped(self, worker: Worker, dropped: Sequence[Dropped]) -> None:
        with self._lock:
            for job in dropped:
                key = (*self._labels(worker, job.queue, job.task), self._reason_label(job.reason))
                self._dropped[key] += 1

    def on_leases_lost(self, worker: Worker, deliveries: Sequence[Delivery]) -> None:
        with self._lock:
            self._lease_losses += len(deliveries)

    def _labels(self, worker: Worker, queue: str, task: str) -> tuple[str, str]:
        """Only registered tasks get a label, because any producer can choose a task name."""
        is_known = worker.app.tasks.find(task) is not None
        labels = self._queue_label(queue), self._task_label(task) if is_known else OTHER
        for outcome in ("succeeded", "failed", "retried"):  # `rate` misses a counter's first value.
            self._outcomes.setdefault((*labels, outcome), 0)
        return labels

    def collect(self) -> Iterator[Metric]:
        """Return the current values. Thread-safe."""
        with self._lock:
            metrics = [
                _counter("taskmq_jobs", "Attempts, by outcome.", "outcome", self._outcomes),
                _counter(
                    "taskmq_jobs_dropped", "Jobs ended without a run.", "reason", self._dropped
                ),
                _histogram("taskmq_job_wait_seconds", "Time until the first attempt.", self._waits),
                _histogram("taskmq_job_run_seconds", "Duration of attempts.", self._runs),
                CounterMetricFamily(
                    "taskmq_lease_losses",
                    "Settlements that the store refused because the lease was lost.",
                    value=self._lease_losses,
                ),
            ]
        yield from metrics
        running = sum(len(worker.running()) for worker in self._workers)
        yield GaugeMetricFamily("taskmq_worker_running_jobs", "Jobs running here.", running)
        held = sum(len(worker.in_flight()) for worker in self._workers)
        yield GaugeMetricFamily("taskmq_worker_in_flight_jobs", "Jobs leased here.", held)


def _outcome(settlement: Settlement, task: str) -> str | None:
    """The ``outcome`` label. ``None`` for a job that was released or suspended, or is counted as
    dropped, and for a successful built-in job of steps."""
    if isinstance(settlement, Defer) and settlement.suspends:
        return None
    if task in STEP_TASKS and isinstance(settlement, Ack):
        return None
    if isinstance(settlement, DeadLetter) and never_ran(settlement):
        return None
    if isinstance(settlement, Delegate) and settlement.is_retry:
        return "retried"
    return OUTCOMES.get(type(settlement))


def _counter(name: str, text: str, label: str, counts: Mapping[tuple[str, ...], int]) -> Metric:
    family = CounterMetricFamily(name, text, labels=("queue", "task", label))
    for labels, count in counts.items():
        family.add_metric(labels, count)
    return family


def _histogram(name: str, text: str, histograms: Mapping[tuple[str, str], _Histogram]) -> Metric:
    family = HistogramMetricFamily(name, text, labels=("queue", "task"))
    bounds = [*map(str, BUCKETS[:-1]), "+Inf"]
    for labels, histogram in histograms.items():
        buckets = list(zip(bounds, histogram.cumulative, strict=True))
        family.add_metric(labels, buckets, histogram.total)
    return family
