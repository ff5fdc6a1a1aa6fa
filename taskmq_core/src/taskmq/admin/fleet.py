"""The figures that depend on all workers together, such as a queue's counts and state."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from msgspec.structs import asdict

from taskmq.records import PausedQueue, QueueStats, WorkerRecord

from .process_liveness import has_exited_here
from .worker_states import WorkerDetails, WorkerState, describe_state, details_of, state_of

__all__ = ["Fleet"]

STORE_COUNTS = ("running", "delayed", "scheduled", "waiting", "parked", "suspended", "held")
"""A broker without a job store does not know these."""


@dataclass(frozen=True, slots=True)
class _Worker:
    record: WorkerRecord
    details: WorkerDetails
    state: WorkerState

    def may_serve(self, queue: str) -> bool:
        return queue in self.record.queues or "queues" in self.details.unknown

    def most_running(self, queue: str) -> int:
        """The most jobs of a queue that it can be running. Its list of jobs is up to two seconds
        old, so it is the limit only if some of the worker's jobs are known to wait."""
        listed, record = self.details.running_in(queue), self.record
        if self.state == "stale" and has_exited_here(record):
            return 0
        if queue not in record.queues:
            return listed
        if self.details.reserved:
            return listed + max(0, record.running - len(self.details.jobs))
        return max(record.concurrency, record.running)

    def running_in(self, queue: str) -> int | None:
        """By its own report, for a worker that takes no leases in the store."""
        details, record = self.details, self.record
        if self.may_serve(queue) and "running" in details.unknown:
            return None
        if record.queues == (queue,):
            return record.running
        has_unplaced = sum(bool(job.queue) for job in details.jobs) < record.running
        return None if has_unplaced and self.may_serve(queue) else details.running_in(queue)


class Fleet:
    """The workers at one instant. Unless ``is_complete``, those that do not register in a store
    cannot be heard now, so there may be more of them and their reports are outdated."""

    def __init__(
        self, workers: Iterable[WorkerRecord], now: float, *, has_store: bool, is_complete: bool
    ) -> None:
        found = [_Worker(each, details_of(each), state_of(each, now)) for each in workers]
        self._workers = [each for each in found if is_complete or each.details.registered]
        self._has_unheard = len(self._workers) < len(found)
        self._live = [each for each in self._workers if each.state != "stale"]
        self._outside = [each for each in self._live if not each.details.registered]
        self._now, self._has_store, self._is_complete = now, has_store, is_complete

    def queues(self) -> set[str]:
        """Those of the live workers."""
        return {queue for each in self._live for queue in each.record.queues}

    def outside(self) -> list[str]:
        """The names of the live workers that do not register in a store."""
        return [each.record.id for each in self._outside]

    def keeps_history(self, queue: str | None = None) -> bool:
        """Whether each live worker of a queue stores its outcomes. Without a queue: whether each
        registered one does."""
        if queue is None:
            return all(each.details.history_interval for each in self._live)
        serving = (each.details for each in self._live if each.may_serve(queue))
        return all(each.registered and each.history_interval for each in serving)

    def history_interval(self) -> float:
        """The most seconds for which a live worker keeps an outcome before it stores it."""
        registered = (each.details for each in self._live if each.details.registered)
        return max((each.history_interval or 0.0 for each in registered), default=0.0)

    def has_processed(self) -> bool:
        """Whether a live registered worker has finished a job."""
        return any(each.record.processed for each in self._live if each.details.registered)

    def row(self, stats: QueueStats, pause: PausedQueue | None = None) -> dict[str, Any]:
        """``None`` marks what is unknown. The store counts every leased job as running. Here the
        ones that have not started are ``reserved``, and a part of ``ready``."""
        queue, started = stats.queue, self._started(stats)
        outside = [each.running_in(queue) for each in self._outside]
        running = None if self._has_unheard else _total([started, *outside])
        serving = [each for each in self._live if queue in each.record.queues]
        is_known = self._is_complete and not any(each.may_serve(queue) for each in self._live)
        state, note = self._state(stats, running) if serving or is_known else ("unknown", "")
        row = {
            **asdict(stats),
            "scheduled": stats.scheduled,
            "ready": stats.ready + stats.running - started,
            "reserved": stats.running - started,
            "running": running if running or serving or self._is_complete else None,
            "workers": len(serving) if serving or is_known else None,
            "paused": pause,
            "state": state if pause is None else "paused",
            "note": note if pause is None else "",
        }
        return row if self._has_store else row | dict.fromkeys((*STORE_COUNTS, "reserved"))

    def totals(self, queues: Sequence[QueueStats]) -> dict[str, int | None]:
        """The live workers, their slots and the running jobs."""
        started = sum(map(self._started, queues))
        if self._has_unheard or not (self._is_complete or self._live or started):
            return dict.fromkeys(("workers", "slots", "running"))
        slots = (
            None if "concurrency" in each.details.unknown else each.record.concurrency
            for each in self._live
        )
        outside = (
            None if "running" in each.details.unknown else each.record.running
            for each in self._outside
        )
        running = _total([started, *outside])
        return {"workers": len(self._live), "slots": _total(slots), "running": running}

    def _started(self, stats: QueueStats) -> int:
        holders = [each for each in self._workers if each.details.registered]
        serving = [each for each in holders if stats.queue in each.record.queues]
        if not stats.running or not serving:
            return stats.running
        if any(each.state != "stale" for each in serving):  # they reclaim a stale worker's jobs
            holders = [each for each in holders if each.state != "stale"]
        return min(stats.running, sum(each.most_running(stats.queue) for each in holders))

    def _state(self, stats: QueueStats, running: int | None) -> tuple[str, str]:
        queue = stats.queue
        serving = [each for each in self._workers if queue in each.record.queues]
        active = [each for each in serving if each.state == "active"]
        if not serving:
            return "no_worker", ""
        if not active:
            last = max(serving, key=lambda each: (each.state != "stale", each.record.heartbeat_at))
            state = "no_worker" if last.state == "stale" else last.state
            return state, describe_state(last.record, self._now)
        if any(queue in each.details.throttled for each in active):
            return "limited", "jobs wait for a worker's rate limit"
        quotas = [each.details.max_running.get(queue, 0) for each in active]
        if stats.ready and all(quotas) and stats.running >= sum(quotas):
            return "limited", f"its workers are at their max_running of {sum(quotas)}"
        if stats.held and not stats.ready:
            note = "jobs wait for a limit, an ordered key or a paused workflow"
            return "limited" if running else "held", note
        return "active", ""


def _total(counts: Iterable[int | None]) -> int | None:
    """A sum is unknown if one of its parts is."""
    total = 0
    for count in counts:
        if count is None:
            return None
        total += count
    return total
