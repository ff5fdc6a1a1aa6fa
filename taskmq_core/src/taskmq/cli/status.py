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
from taskmq.model.storage import OTHER_KEYS, StorageUsage, storage_usage_of
from taskmq.model.stream_stats import stream_stats_of
from taskmq.records import JobFilter, PausedQueue, PausedWorkflow
from taskmq.support.urls import without_passwords

from .app_loading import open_store
from .exits import Exit
from .outbox import OutboxReading
from .output import Printer
from .values import counted, shorten

__all__ = ["status"]

PARKED_LIMIT = 1000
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
    printer = Printer(timezone=app.display_timezone)
    storage, measure_at = None, 0.0
    while True:
        if time.monotonic() >= measure_at:
            storage = storage_usage_of(app.transport)
            measure_at = time.monotonic() + STORAGE_INTERVAL
        snapshot = Snapshot(app, storage)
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

    def __init__(self, app: App, storage: StorageUsage | None = None) -> None:
        store = app.transport
        self.storage = storage
        self.outbox = None if app.outbox is None else OutboxReading(app.outbox)
        self.now = app.clock.now()
        self.url = without_passwords(app.config.transport)
        self.capabilities = store.capabilities
        self.workers = store.workers()
        self.queues = store.stats()
        self.streams = stream_stats_of(store)
        self.paused = store.paused()
        self.paused_workflows = paused_workflows(store)
        any_parked = any(stats.parked for stats in self.queues)
        self.parked = store.find(JobFilter(parked=True, limit=PARKED_LIMIT)) if any_parked else []

    def document(self) -> dict[str, Any]:
        """The snapshot as a JSON document."""
        return {
            "store": {"url": self.url, **msgspec.structs.asdict(self.capabilities)},
            "workers": [
                {**msgspec.structs.asdict(each), "stale": each.is_stale(self.now)}
                for each in self.workers
            ],
            "queues": [msgspec.structs.asdict(each) for each in self.queues],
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
        stale = sum(each.is_stale(self.now) for each in self.workers)
        live = len(self.workers) - stale
        printer.line()
        printer.heading(f"Workers  {live} live" + (f", {stale} stale" if stale else ""))
        rows = [
            (
                each.id,
                ",".join(each.queues),
                each.pool,
                f"{each.running}/{each.concurrency}",
                each.processed,
                f"{format_duration(self.now - each.heartbeat_at)} ago",
                printer.style("red", "STALE") if each.is_stale(self.now) else "",
            )
            for each in self.workers
        ]
        printer.table(("NAME", "QUEUES", "POOL", "RUNNING", "DONE", "HEARTBEAT", ""), rows)

    def _show_queues(self, printer: Printer) -> None:
        rows: list[tuple[object, ...]] = []
        any_held = any(each.held for each in self.queues)
        for each in self.queues:
            oldest = each.oldest_ready_at
            wait = "" if oldest is None else format_duration(max(0.0, self.now - oldest))
            held = (each.held,) if any_held else ()
            counts = (each.ready, each.delayed, each.parked, *held, each.waiting, each.running)
            rows.append((each.queue, *counts, each.dead, wait))
        printer.line()
        printer.heading("Queues")
        names = ["NAME", "READY", "DELAYED", "PARKED", "WAITING", "RUNNING", "DEAD", "OLDEST"]
        if any_held:
            names.insert(names.index("WAITING"), "HELD")
        printer.table(tuple(names), rows)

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


def _format_size(size: int | None) -> str:
    if size is None:
        return ""
    for unit, scale in (("GiB", 1 << 30), ("MiB", 1 << 20)):
        if size >= scale:
            return f"{size / scale:,.1f} {unit}"
    return f"{math.ceil(size / 1024)} KiB"
