"""The workers, jobs and history that the events have reported so far."""

from __future__ import annotations

import threading
from bisect import bisect_left
from collections.abc import Collection, Sequence
from copy import copy
from itertools import islice

from msgspec.structs import replace

from taskmq.admin.remote_workers import ObservedWorker
from taskmq.admin.worker_states import ListedJob
from taskmq.base.clock import Clock
from taskmq.plugins import open_transport
from taskmq.records import JobRecord, WorkerRecord
from taskmq.states import JobState
from taskmq.transport import Documents
from taskmq.transport.event_source import JobEvent, WorkerEvent
from taskmq.transport.scans import JobScan, ScanPage, page_of

from .history import EventHistory
from .recent_jobs import ObservedJob, RecentJobs
from .registry import Registry

__all__ = ["ClusterState"]

MAX_WORKERS = 1_000
WORKER_MEMORY = 3600.0
"""Seconds for which a silent worker stays listed."""
STOP_MEMORY = 60.0
REPLY_DELAY = 3.0
"""Seconds by which a worker's list of running jobs may lag behind its events."""


class ClusterState:
    """One thread adds the broker's events. Any thread reads, and notes what an action did."""

    def __init__(self, clock: Clock) -> None:
        self.registry: Registry | None = None
        """Beside a job store. Its workers write their own history, so they are not counted here."""
        self.history: Documents = open_transport("memory://", clock=clock)
        self.failures = 0
        """The jobs that have failed, also those that are no longer kept."""
        self._clock = clock
        self._counts = EventHistory(self.history)
        self._jobs = RecentJobs()
        self._workers: dict[str, ObservedWorker] = {}
        self._listed: dict[str, tuple[float, set[str]]] = {}
        self._stopped: dict[str, float] = {}  # their last events and replies come after they stop
        self._lock = threading.Lock()

    def add_job_event(self, event: JobEvent) -> None:
        now = self._clock.now()
        with self._lock:
            is_live = event.worker and event.worker not in self._stopped
            worker = self._worker(event.worker, now) if is_live else None
            if worker is not None:
                worker.note_job_event(now)
                worker.started_jobs += event.kind == "started"
            job = self._jobs.apply(event, now, (worker and worker.queues) or ())
        if self.registry is None or not self.registry.has(event, now):
            self.failures += event.kind == "failed"
            self._counts.add(event, job, now)

    def add_worker_event(self, event: WorkerEvent) -> bool:
        """Returns whether the worker is new."""
        now = self._clock.now()
        with self._lock:
            known = self._workers.get(event.worker)
            has_restarted = known and known.pid and event.pid and known.pid != event.pid
            if event.has_stopped or has_restarted:
                self._workers.pop(event.worker, None)
                self._listed[event.worker] = now, set()
            if event.has_stopped and len(self._stopped) < MAX_WORKERS:
                self._stopped[event.worker] = now
            elif event.heartbeat_interval is not None:
                self._stopped.pop(event.worker, None)
            if event.has_stopped or event.worker in self._stopped:
                return False
            worker = self._worker(event.worker, now)
            worker.update(event, now)
            for started in event.jobs or ():
                self._jobs.apply(started, now, worker.queues or ())
            if event.jobs is not None:
                self._listed[worker.id] = now - REPLY_DELAY, {each.job_id for each in event.jobs}
            return worker is not known

    def maintain(self) -> None:
        """Write the history, forget silent workers, and stop showing jobs as running whose end was
        not reported. Call it only while events arrive."""
        now = self._clock.now()
        self._counts.flush(now)
        with self._lock:
            for worker in list(self._workers.values()):
                if now - worker.heartbeat_at > WORKER_MEMORY:
                    del self._workers[worker.id]
            for job in self._jobs.running():
                if self._has_ended(job, now):
                    job.record = replace(job.record, state=JobState.UNKNOWN)
            self._listed.clear()
            self._stopped = {k: at for k, at in self._stopped.items() if now - at < STOP_MEMORY}

    def note_outage(self) -> None:
        """A job that was due may have run while events were lost."""
        now = self._clock.now()
        with self._lock:
            for job in self._jobs.all():
                is_waiting = job.record.state in (JobState.QUEUED, JobState.RETRYING)
                if is_waiting and job.record.visible_at <= now:
                    job.record = replace(job.record, state=JobState.UNKNOWN)

    def note_purge(self, queue: str, holders: Collection[str]) -> None:
        """The jobs that were waiting in this queue will never run, unless one of the workers in
        ``holders`` has received them."""
        now = self._clock.now()
        with self._lock:
            for job in self._jobs.all():
                record = job.record
                is_waiting = record.state in (JobState.QUEUED, JobState.RETRYING)
                if is_waiting and record.queue == queue and record.worker not in holders:
                    job.record = replace(record, state=JobState.REVOKED, finished_at=now)

    def remember(self, records: Sequence[JobRecord]) -> None:
        """Keep what no event has reported, such as the revocation of a message."""
        now = self._clock.now()
        with self._lock:
            for record in records:
                self._jobs.put(record, now)

    def is_first_sighting(self, record: JobRecord) -> bool:
        """Whether its ``enqueued_at`` is only the time of its first event."""
        with self._lock:
            job = self._jobs.get(record.id)
            return bool(job and not job.sent_at and job.record.enqueued_at == record.enqueued_at)

    def records(self) -> list[JobRecord]:
        with self._lock:
            return [job.record for job in self._jobs.all()]

    def workers(self) -> list[ObservedWorker]:
        with self._lock:
            return [copy(self._workers[name]) for name in sorted(self._workers)]

    def worker_reports(self) -> list[WorkerRecord]:
        """The workers as of now, with their running jobs."""
        now, running = self._clock.now(), dict[str | None, list[ListedJob]]()
        for job in self.running():
            listed = ListedJob(job.id, job.task, job.queue, job.started_at)
            running.setdefault(job.worker, []).append(listed)
        workers = self.workers()
        throttled = self._throttled(workers, now)
        return [each.report(now, running.get(each.id, ()), throttled[each.id]) for each in workers]

    def _throttled(self, workers: Sequence[ObservedWorker], now: float) -> dict[str, set[str]]:
        """By worker, the queues of the due jobs that it has received and has a rate limit for.
        That is all that real Celery tells."""
        limited = {(w.id, task) for w in workers for task, rate in (w.tasks or {}).items() if rate}
        found: dict[str, set[str]] = {worker.id: set() for worker in workers}
        for job in self.records() if limited else ():
            is_due = job.state is JobState.QUEUED and job.visible_at <= now
            if is_due and job.worker and (job.worker, job.task) in limited:
                found[job.worker].add(job.queue)
        return found

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        with self._lock:
            return [job.record if job else None for job in map(self._jobs.get, job_ids)]

    def running(self) -> list[JobRecord]:
        """The longest-running first."""
        with self._lock:
            records = [job.record for job in self._jobs.running()]
        return sorted(records, key=lambda record: record.started_at or 0.0)

    def scan(self, wanted: JobScan) -> ScanPage:
        """Implements `taskmq.transport.scans.Scannable`."""
        with self._lock:
            jobs = self._jobs.all()
        if wanted.before is not None:
            del jobs[bisect_left(jobs, wanted.before, key=lambda job: job.position) :]
        found = ((job.position, job.record) for job in reversed(jobs) if wanted.matches(job.record))
        return page_of(list(islice(found, wanted.limit + 1)), wanted.limit, None)

    def _worker(self, name: str, now: float) -> ObservedWorker:
        if name not in self._workers:
            if len(self._workers) >= MAX_WORKERS:
                del self._workers[min(self._workers.values(), key=lambda w: w.heartbeat_at).id]
            self._workers[name] = ObservedWorker(id=name, heartbeat_at=now)
        return self._workers[name]

    def _has_ended(self, job: ObservedJob, now: float) -> bool:
        worker = self._workers.get(job.record.worker or "")
        if worker is None or worker.is_stale(now):
            return True
        listed_at, ids = self._listed.get(worker.id, (0.0, set()))
        return job.seen_at < listed_at and job.record.id not in ids
