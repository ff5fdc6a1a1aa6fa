"""``taskmq status``: workers, queues, parked jobs, storage, and the store's limitations."""

from __future__ import annotations

import argparse
import math
import time
from collections import Counter
from typing import Any

import msgspec

from taskmq import App
from taskmq.admin.control import paused_workflows
from taskmq.admin.diagnosis import format_duration
from taskmq.admin.fleet import Fleet
from taskmq.admin.history.report import Window, queue_rates
from taskmq.admin.remote_workers import with_replying_workers
from taskmq.admin.worker_states import worker_row
from taskmq.base.text import counted
from taskmq.base.urls import without_passwords
from taskmq.records import JobFilter, PausedQueue, PausedWorkflow, QueueStats
from taskmq.transport import keeps_jobs
from taskmq.transport.storage import OTHER_KEYS, StorageUsage, storage_usage_of
from taskmq.transport.stream_stats import stream_stats_of

from .app_loading import open_store
from .exits import Exit
from .outbox import OutboxReading
from .output import Printer
from .values import shorten

__all__ = ["status"]

PARKED_LIMIT = 1000
RATE_PERIOD = 120.0
"""Seconds. The rate covers the last whole minute of the history and the current one."""
DAY = 86_400.0
COUNTS = ("ready", "delayed", "parked", "suspended", "held", "waiting", "running", "dead")
NOTABLE_STATES = ("stopping", "stuck", "silent", "limited", "held")
"""The states of a queue that are explained below the table."""
RARE_COUNTS = ("suspended", "held")
"""These get a column only if a queue has such jobs."""
BROKER_COUNTS = ("ready", "dead")
"""The counts that are known without a job store."""
STORAGE_INTERVAL = 30.0
"""Seconds between measurements with ``--watch``. They cost more than the rest of the report."""
MAX_PARTS = 8
MIN_PART_SIZE = 100 << 10
"""A smaller part without entries is an empty table, and is not shown."""
FULLNESS_WARNINGS = {
    "full": ("red", "FULL", "new jobs are refused"),
    "nearly_full": ("yellow", "NEARLY FULL", "new jobs will soon be refused"),
}
CLEAR = "\x1b[H\x1b[2J"


def status(arguments: argparse.Namespace) -> int:
    """Print the status once, or repeatedly with ``--watch``."""
    app = open_store(arguments)
    printer = Printer(timezone=app.config.timezone)
    storage, measure_at = None, 0.0
    while True:
        if time.monotonic() >= measure_at:
            storage = storage_usage_of(app.transport)
            measure_at = time.monotonic() + STORAGE_INTERVAL
        snapshot = Snapshot(app, storage, asks_workers=not arguments.transport)
        if arguments.json:
            printer.json(snapshot.document())
        else:
            printer.write("" if arguments.watch is None else CLEAR)
            snapshot.show(printer, by_priority=arguments.by_priority)
        printer.flush()
        if arguments.watch is None:
            return Exit.FULL if storage and storage.fullness == "full" else Exit.OK
        time.sleep(arguments.watch)


class Snapshot:
    """One reading of the store."""

    def __init__(
        self, app: App, storage: StorageUsage | None = None, *, asks_workers: bool = False
    ) -> None:
        """``asks_workers``: also look for workers that do not register in the store. Without a
        store, that is always done."""
        store = app.transport
        self.has_store = keeps_jobs(store)
        self.storage = storage
        self.outbox = OutboxReading(app._runtime.outboxes) if app._runtime.outboxes else None
        self.now = app._runtime.clock.now()
        self.url = without_passwords(app.config.transport)
        self.capabilities = store.capabilities
        self.workers = store.workers()
        self.knows_workers = self.has_store
        if asks_workers or not self.has_store:
            found = with_replying_workers(store, self.workers, self.now)
            if found is not None:
                self.workers, self.knows_workers = found, True
        self.fleet = Fleet(
            self.workers, self.now, has_store=self.has_store, is_complete=self.knows_workers
        )
        self.rates = self._read_rates(app)
        self.queues = store.stats()
        self.streams = stream_stats_of(store)
        self.paused = store.paused()
        self.paused_workflows = paused_workflows(store)
        self.served = self.fleet.queues()
        any_parked = any(stats.parked for stats in self.queues)
        self.parked = store.find(JobFilter(parked=True, limit=PARKED_LIMIT)) if any_parked else []

    def _read_rates(self, app: App) -> dict[str, float] | None:
        """``None`` if the workers keep no history."""
        if not self.has_store:
            return None
        rates = queue_rates(app.transport, Window.of(RATE_PERIOD, self.now))
        if rates or not self.fleet.has_processed():
            return rates
        return {} if queue_rates(app.transport, Window.of(DAY, self.now)) else None

    def _queue_rows(self) -> list[dict[str, Any]]:
        """``None`` marks what is unknown. ``rate`` is attempts per second."""
        stats = {name: QueueStats(queue=name) for name in (*self.served, *(self.rates or ()))}
        stats |= {each.queue: each for each in self.queues}
        paused = {each.queue: each for each in self.paused}
        return [
            {**self.fleet.row(stats[name], paused.get(name)), "rate": self._rate(name)}
            for name in sorted(stats)
        ]

    def _rate(self, queue: str) -> float | None:
        is_counted = self.fleet.keeps_history(queue)
        return self.rates.get(queue, 0.0) if self.rates is not None and is_counted else None

    def document(self) -> dict[str, Any]:
        """The snapshot as a JSON document."""
        stored = {each.queue for each in self.queues}
        queues = [
            row
            for row in self._queue_rows()
            if row["queue"] in stored or (self.has_store and row["running"] != 0)
        ]
        return {
            "store": {"url": self.url, **msgspec.structs.asdict(self.capabilities)},
            "workers": [worker_row(each, self.now) for each in self.workers],
            "queues": queues,
            "rates": self.rates,
            "parked": [
                {"reason": reason, "task": task, "queue": queue, "jobs": count}
                for reason, task, queue, count in self._parked_groups()
            ],
            "paused": [msgspec.structs.asdict(each) for each in self.paused],
            "paused_workflows": [msgspec.structs.asdict(each) for each in self.paused_workflows],
            "streams": [msgspec.structs.asdict(each) for each in self.streams],
            "storage": msgspec.to_builtins(self.storage),
            "outbox": None if self.outbox is None else self.outbox.document(),
        }

    def show(self, printer: Printer, *, by_priority: bool) -> None:
        """Print the snapshot as text."""
        self._show_store(printer)
        self._show_workers(printer)
        self._show_queues(printer)
        if self.streams:
            self._show_streams(printer)
        if self.outbox is not None:
            self.outbox.show(printer, self.now)
        if self.paused:
            self._show_paused(printer)
        if self.paused_workflows:
            self._show_paused_workflows(printer)
        if by_priority:
            self._show_priorities(printer)
        if self.parked:
            self._show_parked(printer)
        if self.storage is not None:
            _show_storage(printer, self.storage)

    def _show_store(self, printer: Printer) -> None:
        durable = "durable" if self.capabilities.durable else "not durable"
        shared = "shared by processes" if self.capabilities.shared else "of one process"
        printer.heading(f"Store  {self.url}")
        printer.line(f"  {durable}, {shared}")
        if self.storage is not None and self.storage.fullness in FULLNESS_WARNINGS:
            color, label, effect = FULLNESS_WARNINGS[self.storage.fullness]
            printer.line(f"  {printer.style(color, label)}  {effect}; see Storage below")
        for limitation in self.capabilities.limitations:
            printer.line(f"  {printer.style('yellow', 'limitation')}  {limitation}")

    def _show_workers(self, printer: Printer) -> None:
        workers = [worker_row(each, self.now) for each in self.workers]
        states = Counter(each["state"] for each in workers)
        live = states.pop("active", 0)
        printer.line()
        if not self.knows_workers:
            printer.heading("Workers  unknown: the broker does not carry remote control")
            return
        others = "".join(f", {count} {state}" for state, count in sorted(states.items()))
        printer.heading(f"Workers  {live} live{others}")
        rows = [
            (
                each["id"],
                ",".join(each["queues"] or ()),
                each["pool"],
                f"{_or_dash(each['running'])}/{_or_dash(each['concurrency'])}",
                _or_dash(each["processed"]),
                f"{format_duration(self.now - each['heartbeat_at'])} ago",
                printer.style("red", each["state"].upper()) if each["note"] else "",
            )
            for each in workers
        ]
        printer.table(("NAME", "QUEUES", "POOL", "RUNNING", "DONE", "HEARTBEAT", ""), rows)

    def _show_queues(self, printer: Printer) -> None:
        rows = [row | {"delayed": row["scheduled"]} for row in self._queue_rows()]
        names = [
            name
            for name in (COUNTS if self.has_store else BROKER_COUNTS)
            if name not in RARE_COUNTS or any(row[name] for row in rows)
        ]
        lines = [
            (
                row["queue"],
                *(_or_dash(row[name]) for name in names),
                _format_rate(row["rate"]) if row["rate"] or row["queue"] in self.served else "",
                self._oldest_age(row["ready"] - (row["reserved"] or 0), row["oldest_ready_at"]),
            )
            for row in rows
        ]
        printer.line()
        printer.heading("Queues")
        printer.table(("NAME", *map(str.upper, names), "RATE", "OLDEST"), lines)
        for row in rows:
            if row["state"] in NOTABLE_STATES:
                printer.line(f"  {printer.style('yellow', row['queue'])}: {row['note']}")

    def _oldest_age(self, ready: int, ready_at: float | None) -> str:
        if ready_at is None:
            return "unknown" if ready else ""
        return format_duration(max(0.0, self.now - ready_at))

    def _show_streams(self, printer: Printer) -> None:
        rows = [
            (
                each.stream,
                each.group,
                each.queue,
                each.lag if each.lag_is_exact else f"{each.lag}+",
                each.pending,
                each.redelivered,
                format_duration(each.longest_idle) if each.pending else "",
            )
            for each in self.streams
            if each.error is None
        ]
        printer.line()
        printer.heading("Streams")
        printer.table(("STREAM", "GROUP", "QUEUE", "LAG", "PENDING", "REDELIVERED", "IDLE"), rows)
        for each in self.streams:
            if each.error is not None:
                printer.line(f"  {printer.style('red', 'unavailable')}  {each.error}")

    def _show_paused(self, printer: Printer) -> None:
        rows = [(each.queue, *self._pause_columns(each)) for each in self.paused]
        printer.line()
        printer.heading("Paused queues")
        printer.table(("QUEUE", "BY", "SINCE", "REASON"), rows)
        printer.line("  to resume: taskmq resume QUEUE")

    def _show_paused_workflows(self, printer: Printer) -> None:
        rows = [(each.workflow, *self._pause_columns(each)) for each in self.paused_workflows]
        printer.line()
        printer.heading("Paused workflows")
        printer.table(("WORKFLOW", "BY", "SINCE", "REASON"), rows)
        printer.line("  to resume: taskmq workflow resume WORKFLOW")

    def _pause_columns(self, pause: PausedQueue | PausedWorkflow) -> tuple[str, str, str]:
        since = f"{format_duration(self.now - pause.paused_at)} ago"
        return pause.by, since, shorten(pause.reason, 60)

    def _show_priorities(self, printer: Printer) -> None:
        rows = [
            (each.queue, priority, count)
            for each in self.queues
            for priority, count in sorted(each.ready_by_priority.items(), reverse=True)
        ]
        printer.line()
        printer.heading("Ready by priority")
        printer.table(("QUEUE", "PRIORITY", "READY"), rows)

    def _show_parked(self, printer: Printer) -> None:
        printer.line()
        printer.heading("Parked until a worker can run them")
        printer.table(("REASON", "TASK", "QUEUE", "JOBS"), self._parked_groups())
        if len(self.parked) == PARKED_LIMIT:
            printer.line(f"  (of the first {PARKED_LIMIT:,})")
        printer.line(f"  more about the first: taskmq inspect {self.parked[0].id}")

    def _parked_groups(self) -> list[tuple[str, str, str, int]]:
        groups = Counter((job.parked_reason or "", job.task, job.queue) for job in self.parked)
        return [(*key, count) for key, count in sorted(groups.items())]


def _show_storage(printer: Printer, storage: StorageUsage) -> None:
    sizes = ((storage.used, "used"), (storage.free, "free"))
    totals = [f"{_format_size(size)} {word}" for size, word in sizes if size is not None]
    printer.line()
    printer.heading(
        "Storage  " + ", ".join([*totals, counted(storage.finished_jobs, "finished job")])
    )
    parts = [part for part in storage.parts if part.entries or (part.size or 0) >= MIN_PART_SIZE]
    parts.sort(key=lambda part: (part.size or 0, part.entries or 0), reverse=True)
    rows = [
        (part.name, "" if part.entries is None else part.entries, _format_size(part.size))
        for part in parts[:MAX_PARTS]
    ]
    printer.table(("PART", "ENTRIES", "SIZE"), rows)
    if storage.fullness in FULLNESS_WARNINGS:
        printer.line("  to free space: taskmq purge --finished, or taskmq dlq purge")
        if parts and parts[0].name == OTHER_KEYS:
            printer.line(
                "  those leave other keys, such as a cache or Celery's results (result_expires)"
                "; to see them: redis-cli --memkeys"
            )


def _or_dash(count: int | None) -> int | str:
    return "-" if count is None else count


def _format_size(size: int | None) -> str:
    if size is None:
        return ""
    for unit, scale in (("GiB", 1 << 30), ("MiB", 1 << 20)):
        if size >= scale:
            return f"{size / scale:,.1f} {unit}"
    return f"{math.ceil(size / 1024)} KiB"


def _format_rate(rate: float | None) -> str:
    if rate is None:
        return "unknown"
    return f"{rate:,.0f}/s" if rate >= 10 or not rate else f"{rate:.2g}/s"
