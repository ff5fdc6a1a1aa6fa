"""Reclaim the jobs of other workers on this host as soon as their process exits.

Checking a process needs no call to the store, so it is done often. The list of workers is read from
the registry every few seconds. Workers on other hosts or in other containers cannot be checked:
their jobs wait until their leases expire.
"""

from __future__ import annotations

import logging
import random
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from taskmq.admin.process_liveness import has_ended
from taskmq.errors import TransportError
from taskmq.records import Dropped, WorkerRecord
from taskmq.transport import Transport
from taskmq.worker.monitoring.heartbeat import Heartbeat

from .dead_workers import DeadWorkers

if TYPE_CHECKING:
    from taskmq.base.idle_calls import IdleGate

__all__ = ["LocalWorkers"]

logger = logging.getLogger("taskmq.worker")

READ_INTERVAL = 3.9
"""Base seconds between reads of the registry."""
READ_INTERVAL_PER_ENTRY = 0.02
"""Seconds added for each registered worker, which bounds the read rate of a large fleet."""
MAX_CHECKED = 8
"""Processes that one check looks at, chosen at random. Among many workers, one soon sees
an exit."""
DUPLICATE_NAME_SECONDS, DUPLICATE_NAME_HEARTBEATS = 30.0, 3
"""Early reclaiming stays off for the longer of these after a duplicate name is seen."""


class LocalWorkers:
    """Watches the workers on the same host as the one that ``heartbeat`` describes.

    ``on_reclaim`` is called after jobs are reclaimed. ``on_dropped`` receives the jobs that
    ended because they were reclaimed too often. ``gate`` spares an idle worker the reads of the
    registry: a new worker matters only once it has taken a job, and the store signals either the
    job or the new worker to this one.
    """

    def __init__(
        self,
        transport: Transport,
        heartbeat: Heartbeat,
        on_reclaim: Callable[[], None],
        on_dropped: Callable[[Sequence[Dropped]], None] = lambda dropped: None,
        gate: IdleGate | None = None,
        before_reclaim: Callable[[], None] = lambda: None,
    ) -> None:
        self._transport = transport
        self._heartbeat = heartbeat
        self._on_reclaim = on_reclaim
        self._on_dropped = on_dropped
        self._gate = gate
        self._before_reclaim = before_reclaim
        self._known: list[WorkerRecord] = []
        self._dead_workers = DeadWorkers(transport)
        self._random = random.Random()  # the global one is the application's to seed
        self._read_at = 0.0
        self._duplicate_until = 0.0
        self._warned = False

    def check_at_startup(self) -> None:
        """Run the first check, before the worker registers. This reclaims the jobs of an exited
        worker with the same name. Raises `TransportError`.
        """
        self._reclaim_from_exited(sys.maxsize)
        self._warned = False  # a worker with this name may have just exited on another host

    def check(self) -> None:
        """Reclaim the jobs of workers that have exited. Call it once or twice a second."""
        try:
            self._reclaim_from_exited(MAX_CHECKED)
        except TransportError as error:
            logger.debug("cannot check the other workers on this host: %s", error)
            if self._gate is not None:
                self._gate.reopen()

    def _reclaim_from_exited(self, max_checked: int) -> None:
        if self._heartbeat.record.process is None or not self._transport.capabilities.shared:
            return
        if time.monotonic() >= self._read_at and (self._gate is None or self._gate.passes()):
            self._read_registry()
        for other in self._random.sample(self._known, min(len(self._known), max_checked)):
            if _has_exited(other):
                self._reclaim_from(other)
                self._known.remove(other)
        self._dead_workers.remove_some()

    def _read_registry(self) -> None:
        entries = self._transport.workers()
        self._read_at = time.monotonic() + READ_INTERVAL + READ_INTERVAL_PER_ENTRY * len(entries)
        mine = self._heartbeat.record
        others = [entry for entry in entries if not _is_mine(entry, mine)]
        self._known = [entry for entry in others if _is_local(entry, mine)]
        self._check_duplicate_name(entry for entry in others if entry.id == mine.id)
        self._dead_workers.observe(others, self._heartbeat.now())

    def _check_duplicate_name(self, duplicates: Iterable[WorkerRecord]) -> None:
        """Disable early reclaiming while two workers share a name, because their jobs cannot be
        told apart.
        """
        now = time.monotonic()
        for other in duplicates:
            if other in self._known and _has_exited(other):
                continue
            self._duplicate_until = now + max(
                DUPLICATE_NAME_SECONDS, DUPLICATE_NAME_HEARTBEATS * other.heartbeat_interval
            )
            if not self._warned and self._heartbeat.registered:
                self._warned = True
                logger.warning(
                    "another worker "
                    "is also named %s (host %s, pid %d): give each a unique name, or "
                    "the jobs of a crashed worker wait until their leases expire",
                    other.id,
                    other.host,
                    other.pid,
                )
        self._heartbeat.anonymous = now < self._duplicate_until

    def _reclaim_from(self, other: WorkerRecord) -> None:
        self._before_reclaim()
        reclaimed = self._transport.reclaim(other)
        if not reclaimed.count:
            return
        logger.warning(
            "worker %s (pid %d) has exited: reclaimed %d jobs",
            other.id,
            other.pid,
            reclaimed.count,
        )
        self._on_reclaim()
        if reclaimed.dropped:
            self._on_dropped(reclaimed.dropped)


def _is_mine(entry: WorkerRecord, mine: WorkerRecord) -> bool:
    """Whether the entry is this worker's, even if it was written without a process mark."""
    run = (mine.id, mine.started_at, mine.host, mine.pid)
    return (entry.id, entry.started_at, entry.host, entry.pid) == run


def _is_local(other: WorkerRecord, mine: WorkerRecord) -> bool:
    """Whether the other worker's process is visible from this one."""
    theirs, ours = other.process, mine.process
    return (
        theirs is not None
        and ours is not None
        and other.host == mine.host
        and (theirs.boot, theirs.namespaces) == (ours.boot, ours.namespaces)
    )


def _has_exited(other: WorkerRecord) -> bool:
    return other.process is not None and has_ended(other.pid, other.process)
