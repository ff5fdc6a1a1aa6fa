"""Gauges that are read from the store at each scrape."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterator, Sequence

from prometheus_client.core import GaugeMetricFamily, Metric

from taskmq.app import App
from taskmq.errors import TaskmqError
from taskmq.records import QueueStats
from taskmq.scheduler.manage import Schedules
from taskmq.transport.stream_stats import stream_stats_of

from .labels import MAX_QUEUES, OTHER

__all__ = ["StoreCollector"]

logger = logging.getLogger("taskmq.metrics")

STREAM_GAUGES = (
    ("lag", "lag", "Entries that were never delivered to the group."),
    ("pending", "pending", "Entries that were delivered and are not acknowledged."),
    ("redelivered", "redelivered", "Pending entries that were delivered more than once."),
    ("longest_idle_seconds", "longest_idle", "The longest time since a pending delivery."),
)


class StoreCollector:
    """A Prometheus collector for queue depths, workers and scheduler lag.

    The app's queues and ``queues`` are reported even when they are empty. If the store cannot be
    read, the only sample is ``taskmq_store_up 0``.
    """

    def __init__(self, app: App, queues: Sequence[str] = ()) -> None:
        self._app = app
        self._queues = queues

    def describe(self) -> list[Metric]:
        """Return nothing, so that registering the collector does not read the store."""
        return []

    def collect(self) -> Iterator[Metric]:
        """Read the store."""
        try:
            metrics = [*self._queue_metrics(), *self._stream_metrics(), *self._optional_metrics()]
        except TaskmqError as error:
            logger.warning("cannot read the store for metrics: %s", error)
            metrics = []
        yield GaugeMetricFamily(
            "taskmq_store_up", "Whether the store could be read.", value=int(bool(metrics))
        )
        yield from metrics

    def _queue_metrics(self) -> list[Metric]:
        jobs = GaugeMetricFamily(
            "taskmq_queue_jobs",
            "Jobs in the store, by state. Parked and suspended jobs are also delayed.",
            labels=("queue", "state"),
        )
        scheduled = GaugeMetricFamily(
            "taskmq_queue_scheduled_jobs",
            "Delayed jobs that are neither parked nor suspended.",
            labels=("queue",),
        )
        age = GaugeMetricFamily(
            "taskmq_queue_oldest_job_age_seconds",
            "How long the oldest ready job has been ready.",
            labels=("queue",),
        )
        groups = self._stats_by_label()
        now = self._app._runtime.clock.now()
        for queue, group in groups.items():
            counts = [stats.counts() | {"delayed": stats.delayed} for stats in group]
            for state in counts[0]:
                jobs.add_metric((queue, state), sum(each[state] for each in counts))
            scheduled.add_metric((queue,), sum(stats.scheduled for stats in group))
            times = [stats.oldest_ready_at for stats in group if stats.oldest_ready_at is not None]
            if len(times) >= sum(bool(stats.ready) for stats in group):  # a broker may not know it
                age.add_metric((queue,), max(0.0, now - min(times, default=now)))
        return [jobs, scheduled, age]

    def _stream_metrics(self) -> Iterator[Metric]:
        streams = stream_stats_of(self._app.transport)
        if not streams:
            return
        labels = ("stream", "group")
        up = GaugeMetricFamily("taskmq_stream_up", "Whether it could be read.", labels=labels)
        for each in streams:
            up.add_metric((each.stream, each.group), each.error is None)
        yield up
        for name, field, description in STREAM_GAUGES:
            gauge = GaugeMetricFamily(f"taskmq_stream_{name}", description, labels=labels)
            for each in streams:
                if each.error is None:
                    gauge.add_metric((each.stream, each.group), getattr(each, field))
            yield gauge

    def _stats_by_label(self) -> dict[str, list[QueueStats]]:
        app, store = self._app, self._app.transport
        named = [task.policy.queue for task in app.tasks if task.policy.queue]
        known = dict.fromkeys((*self._queues, app.config.default_queue, *app.config.queues, *named))
        found = {stats.queue: stats for stats in store.stats()}
        if missing := [queue for queue in known if queue not in found]:
            found |= {stats.queue: stats for stats in store.stats(missing)}
        groups: dict[str, list[QueueStats]] = defaultdict(list)
        for position, queue in enumerate(sorted(found, key=lambda name: (name not in known, name))):
            groups[queue if position < MAX_QUEUES else OTHER].append(found[queue])
        return groups

    def _optional_metrics(self) -> Iterator[Metric]:
        """The gauges that a broker without a store cannot provide."""
        now = self._app._runtime.clock.now()
        try:
            live = sum(not worker.is_stale(now) for worker in self._app.transport.workers())
            yield GaugeMetricFamily("taskmq_workers", "Workers with a recent heartbeat.", live)
            due = [each.overdue.timestamp() for each in Schedules(self._app).all() if each.overdue]
            yield GaugeMetricFamily(
                "taskmq_scheduler_lag_seconds",
                "Age of the oldest scheduled run that is overdue and not enqueued.",
                now - min(due, default=now),
            )
        except TaskmqError as error:
            logger.debug("the store reports no workers or schedules: %s", error)
