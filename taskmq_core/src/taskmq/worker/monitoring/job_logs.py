"""Buffer the log lines of a worker's jobs, and store them from a thread of their own."""

from __future__ import annotations

import logging
import threading
import time
from collections import deque

from taskmq.base.clock import Clock
from taskmq.base.deadlines import within
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import TaskmqError
from taskmq.jobs.envelope import load
from taskmq.transport import Delivery, Transport, keeps_jobs
from taskmq.transport.documents import job_logs
from taskmq.transport.documents.job_logs import JobLog, LogLine
from taskmq.worker.store import job_log_pruning

__all__ = ["JobLogWriter"]

logger = logging.getLogger("taskmq.worker")

FLUSH_INTERVAL = 0.5
"""Seconds for which lines are collected before a write."""
RETRY_INTERVAL = 5.0
PRUNE_INTERVAL = 60.0
WRITE_TIMEOUT = 2.0
MAX_BUFFERED_BYTES = 16 * 1024 * 1024
"""Beyond this, the lines of the jobs that have waited longest are lost."""
MAX_BATCH_JOBS, MAX_BATCH_BYTES = 100, 1024 * 1024


class JobLogWriter:
    """`add` never calls the store. ``limit`` is the size of a job's log in bytes."""

    def __init__(self, store: Transport, clock: Clock, limit: int) -> None:
        self._store, self._clock, self._limit = store, clock, limit
        self._keeps_jobs = keeps_jobs(store)
        self._lock = threading.Lock()
        self._pending: dict[str, JobLog] = {}
        self._deliveries: dict[str, tuple[int, float]] = {}
        """Identifies the delivery whose arguments a pending log has."""
        self._size = 0
        self._has_warned = False
        self._has_lines, self._stop = threading.Event(), threading.Event()
        self._thread = SupervisedThread(self._run, "taskmq-job-logs")

    def add(self, delivery: Delivery, line: LogLine) -> None:
        job_id = delivery.job_id if self._keeps_jobs else _task_id(delivery)
        run = delivery.token, delivery.lease_until  # a job that reuses an id repeats its tokens
        with self._lock:
            log = self._pending.get(job_id)
            if log is None:
                log = self._pending[job_id] = JobLog()
            before = log.total_size
            if self._deliveries.get(job_id) != run:
                self._deliveries[job_id] = run
                log.keep_arguments(delivery.envelope)
            log.add(line, self._limit)
            self._size += log.total_size - before
            while self._size > max(MAX_BUFFERED_BYTES, 2 * self._limit):
                self._pop(next(iter(self._pending)))
        if not self._has_lines.is_set():
            self._has_lines.set()

    def start(self) -> None:
        self._thread.start()

    def stop(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds for the last lines to be stored."""
        self._stop.set()
        self._has_lines.set()
        if self._thread.ident is not None:
            self._thread.join(timeout)

    def flush(self) -> bool:
        """Store the buffered lines. After an error, keep them and return false."""
        with self._lock:
            job_ids = deque(self._pending)
        while batch := self._take(job_ids):
            try:
                with within(WRITE_TIMEOUT):
                    batch = self._write(batch)
            except TaskmqError as error:
                level = logging.DEBUG if self._has_warned else logging.WARNING
                logger.log(level, "cannot store job logs; jobs are not affected: %s", error)
                self._has_warned = True
                return False
            finally:
                self._put_back(batch)
        return True

    def _run(self) -> None:
        prune_at = 0.0
        while not self._stop.is_set():
            if time.monotonic() >= prune_at:
                prune_at = time.monotonic() + PRUNE_INTERVAL
                self._prune()
            if self._has_lines.wait(PRUNE_INTERVAL) and not self._stop.wait(FLUSH_INTERVAL):
                self._has_lines.clear()
                if not self.flush():
                    self._stop.wait(RETRY_INTERVAL)
        self.flush()

    def _prune(self) -> None:
        try:
            job_log_pruning.prune(self._store, self._clock.now())
        except TaskmqError as error:
            logger.debug("cannot delete the logs of deleted jobs: %s", error)

    def _write(self, batch: dict[str, JobLog]) -> dict[str, JobLog]:
        """Append to the stored logs. Returns the parts that lost a race with another worker."""
        stored = {each.name: each for each in self._store.documents(job_logs.KIND, list(batch))}
        new = [job_id for job_id in batch if job_id not in stored]
        changes = [job_log_pruning.index_entry(new, self._clock.now())] if new else []
        for job_id, part in batch.items():
            log = job_logs.decode(stored.get(job_id))
            log.extend(part, self._limit)
            data = stored[job_id].data if log.is_encrypted else log.encode()
            changes.append(job_logs.change(job_logs.KIND, job_id, data, stored.get(job_id)))
        written = self._store.write(changes)[-len(batch) :]
        return {each: batch[each] for each, done in zip(batch, written, strict=True) if not done}

    def _take(self, job_ids: deque[str]) -> dict[str, JobLog]:
        batch: dict[str, JobLog] = {}
        size = 0
        with self._lock:
            while job_ids and len(batch) < MAX_BATCH_JOBS and size < MAX_BATCH_BYTES:
                if (job_id := job_ids.popleft()) in self._pending:
                    batch[job_id] = self._pop(job_id)
                    size += batch[job_id].total_size
        return batch

    def _put_back(self, batch: dict[str, JobLog]) -> None:
        with self._lock:
            for job_id, log in batch.items():
                if job_id in self._pending:
                    log.extend(self._pop(job_id), self._limit)
                self._pending[job_id] = log
                self._size += log.total_size
                self._has_lines.set()

    def _pop(self, job_id: str) -> JobLog:
        log = self._pending.pop(job_id)
        self._deliveries.pop(job_id, None)
        self._size -= log.total_size
        return log


def _task_id(delivery: Delivery) -> str:
    """The id under which events report a Celery task. Its retry may be a job with another id."""
    return str(load(delivery.envelope).headers.get("id", delivery.job_id))
