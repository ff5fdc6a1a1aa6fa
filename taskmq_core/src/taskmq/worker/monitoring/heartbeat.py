"""Register a worker in the store and send its heartbeats."""

from __future__ import annotations

import logging
import os
import socket
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from taskmq.admin.process_liveness import mark_of_this_process
from taskmq.base.clock import SystemClock
from taskmq.base.deadlines import within
from taskmq.client.runtime import Runtime
from taskmq.config import Config
from taskmq.errors import TransportError
from taskmq.events import QueueDepth, WorkerHeartbeat
from taskmq.records import WorkerRecord
from taskmq.transport import known_capabilities, lease_grace
from taskmq.transport.documents import worker_commands

from .declarations import Declarer

if TYPE_CHECKING:
    from taskmq.base.idle_calls import IdleGate
    from taskmq.pools import RunningJob

    from .commands import CommandReader

__all__ = ["Heartbeat", "describe_worker"]

logger = logging.getLogger("taskmq.worker")

MAX_LISTED_JOBS = 100
"""An entry lists this many of the longest-running jobs."""
JOBS_INTERVAL = 0.9
"""The least seconds between two looks at the running jobs."""
JOBS_TIMEOUT = 1.0
"""Seconds. The thread that writes also renews the leases."""


class Heartbeat:
    """One worker's entry in the registry. ``load`` returns (running, processed).

    With ``gate``, an idle worker writes its entry less often and records the longer interval in it.
    The entry lists the jobs of ``running`` in ``meta["jobs"]``. Each heartbeat that writes it
    first applies the worker's ``commands``. While ``stall`` describes a stuck loop, heartbeats have
    that text in ``meta["stuck"]``. ``waits`` returns the entries of ``meta`` that say why jobs
    wait; see `taskmq.admin.worker_states.WorkerDetails`.
    """

    def __init__(
        self,
        runtime: Runtime,
        record: WorkerRecord,
        load: Callable[[], tuple[int, int]],
        gate: IdleGate | None = None,
        running: Callable[[], Sequence[RunningJob]] = tuple,
        commands: CommandReader | None = None,
        stall: Callable[[], str] = str,
        waits: Callable[[], Mapping[str, object]] = dict,
    ) -> None:
        if commands is not None:
            meta = {**record.meta, worker_commands.META_KEY: commands.accepted}
            record = msgspec.structs.replace(record, meta=meta)
        self.record = record
        """The entry's settings, without the current load and heartbeat time."""
        self.registered = False
        self.anonymous = False
        """Omit the process mark by which other workers detect that this one has exited."""
        self._runtime = runtime
        self._declarer = Declarer(runtime)
        self._load = load
        self._gate = gate
        self._running = running
        self._commands = commands
        self._stall = stall
        self._waits = waits
        self._stuck = ""
        self._written: Mapping[str, object] = {}
        self._listed: set[tuple[str, float]] = set()
        self._was_busy = False
        self._has_left = False
        self._list_at = 0.0

    def now(self) -> float:
        """The time by the clock that heartbeats use."""
        return self._runtime.clock.now()

    def register(self) -> None:
        """Register the worker, declare its tasks and unpark their jobs. Raises `TransportError`."""
        transport = self._runtime.transport
        self._declarer.declare(self.record.queues)
        self._is_due()
        self._write(self._current())
        self.registered = True
        unparked = transport.unpark(self.record.tasks)
        if unparked:
            logger.info("%d parked jobs can run now", unparked)

    def resize(self, slots: int) -> None:
        """Set the concurrency that later heartbeats report."""
        self.record = msgspec.structs.replace(self.record, concurrency=slots)

    def consume(self, queues: Sequence[str]) -> None:
        """Report new queues at once, because producers choose a job's form by them."""
        self.record = msgspec.structs.replace(self.record, queues=tuple(queues))
        self._write_at_once()

    def leave(self) -> None:
        """Report at once that the worker takes no more jobs, for the same reason."""
        meta = {**self.record.meta, "stopping": True}
        self.record = msgspec.structs.replace(self.record, meta=meta)
        self._write_at_once()

    def _write_at_once(self) -> None:
        if not self.registered or self._has_left:
            return
        try:
            with within(JOBS_TIMEOUT):
                self._write(self._current())
        except TransportError as error:
            logger.debug("cannot update the worker's entry before the next heartbeat: %s", error)
            if self._gate is not None:
                self._gate.reopen()

    def beat(self) -> None:
        """Renew the entry. If the store is unavailable, the next heartbeat retries."""
        was_stuck, self._stuck = self._stuck, self._stall()
        if self._gate is not None and (was_stuck or self._stuck):
            self._gate.reopen()
        is_due = self._is_due()
        if is_due and self._commands is not None:
            self._commands.check(self.record)
        record = self._current()
        try:
            if is_due:
                self._write(record)
                self._declarer.restore(record)
            if self._runtime.emitter.active:
                self._emit(record)
        except TransportError as error:
            logger.debug("cannot send a heartbeat: %s", error)
            if self._gate is not None:
                self._gate.reopen()

    def report_jobs(self) -> None:
        """Renew the entry if the running jobs or the waits have changed. An idle worker does so
        only at a second look, so that a lone short job costs no write. After an error, the next
        attempt is a heartbeat interval later."""
        if time.monotonic() < self._list_at:
            return
        self._list_at = time.monotonic() + JOBS_INTERVAL
        running = {(job.delivery.job_id, job.started_at) for job in self._oldest()}
        has_new_waits = any(
            (value or None) != self._written.get(key) for key, value in self._waits().items()
        )
        was_busy, self._was_busy = self._was_busy, bool(running) or has_new_waits
        if (running == self._listed and not has_new_waits) or not (was_busy or self._listed):
            return
        try:
            with within(min(JOBS_TIMEOUT, self.record.heartbeat_interval / 5)):
                self._write(self._current())
        except TransportError as error:
            logger.debug("cannot report the running jobs: %s", error)
            self._list_at = time.monotonic() + self.record.heartbeat_interval

    def deregister(self) -> None:
        """Remove the entry. If the store is unavailable, the entry is left to go stale."""
        self._has_left = True
        try:
            self._runtime.transport.deregister(self.record.id)
        except TransportError as error:
            logger.warning("cannot deregister, the entry will go stale: %s", error)

    def _write(self, record: WorkerRecord) -> None:
        self._runtime.transport.register(record)
        self._listed = {(job["id"], job["started_at"]) for job in record.meta.get("jobs", ())}
        self._written = record.meta

    def _oldest(self) -> list[RunningJob]:
        return sorted(self._running(), key=lambda job: job.started_at)[:MAX_LISTED_JOBS]

    def _is_due(self) -> bool:
        gate = self._gate
        if gate is not None and (self.anonymous or not gate.was_idle):
            gate.reopen()  # the stored entry promises a heartbeat at the usual interval
        return gate is None or gate.passes()

    def _current(self) -> WorkerRecord:
        running, processed = self._load()
        interval = self.record.heartbeat_interval
        if self._gate is not None and self._gate.was_idle:
            interval = max(interval, self._gate.interval)
        jobs = [
            {
                "id": job.delivery.job_id,
                "task": job.task,
                "queue": job.delivery.queue,
                "started_at": job.started_at,
            }
            for job in self._oldest()
        ]
        current = {"jobs": jobs, "stuck": self._stuck, **self._waits()}
        return msgspec.structs.replace(
            self.record,
            meta={**self.record.meta, **{key: value for key, value in current.items() if value}},
            process=None if self.anonymous else self.record.process,
            heartbeat_at=self._runtime.clock.now(),
            heartbeat_interval=interval,
            running=running,
            processed=processed,
        )

    def _emit(self, record: WorkerRecord) -> None:
        heartbeat = WorkerHeartbeat(
            at=record.heartbeat_at,
            worker=record.id,
            queues=record.queues,
            running=record.running,
            concurrency=record.concurrency,
        )
        depths = (
            QueueDepth(
                at=record.heartbeat_at,
                queue=stats.queue,
                ready=stats.ready,
                delayed=stats.delayed,
                running=stats.running,
                dead=stats.dead,
            )
            for stats in self._runtime.transport.stats(record.queues)
        )
        self._runtime.emitter.emit(heartbeat, *depths)


def describe_worker(
    runtime: Runtime, config: Config, *, name: str, queues: tuple[str, ...], slots: int
) -> WorkerRecord:
    """The registry entry of a worker that starts now."""
    now = runtime.clock.now()
    meta: dict[str, bool | float | None] = {"job_logs": True} if config.job_logs else {}
    meta["history_interval"] = config.heartbeat_interval if config.history else None
    # A test that moves the app's clock past a lease expects the reclaim at once.
    if isinstance(runtime.clock, SystemClock) and known_capabilities(runtime.transport).shared:
        meta[lease_grace.META_KEY] = lease_grace.grace_period(config.lease)
    return WorkerRecord(
        id=name,
        queues=queues,
        pool=config.pool,
        concurrency=slots,
        started_at=now,
        heartbeat_at=now,
        heartbeat_interval=config.heartbeat_interval,
        host=socket.gethostname(),
        pid=os.getpid(),
        process=mark_of_this_process(),
        tasks=tuple(runtime.tasks.names()),
        meta=meta,
    )
