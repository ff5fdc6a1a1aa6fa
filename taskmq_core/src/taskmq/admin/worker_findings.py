"""Explain how workers keep a job waiting: they are absent, busy, or have limits of their own."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.base.validation import nearest
from taskmq.records import JobRecord, QueueStats, WorkerRecord
from taskmq.states import JobState
from taskmq.transport import Transport

from .findings import Finding
from .limit_findings import waits_for_eta
from .worker_states import LONGEST_DEFERRAL, describe_state, details_of, is_gone, state_of

__all__ = [
    "ahead",
    "deferring_rates",
    "has_not_started",
    "no_worker",
    "reserved_and_deferred",
    "worker_names",
    "worker_rates",
]

MAX_WORKERS = 3
"""Workers that get a finding each."""


def no_worker(job: JobRecord, workers: Sequence[WorkerRecord], now: float) -> list[Finding]:
    """Empty if an active worker serves the job's queue."""
    live = [worker for worker in workers if not is_gone(worker, now)]
    serving = [worker for worker in live if _may_serve(worker, job.queue)]
    if any(state_of(worker, now) == "active" for worker in serving):
        return []
    if serving:
        return [
            Finding(f"worker_{state_of(worker, now)}", describe_state(worker, now))
            for worker in serving[:MAX_WORKERS]
        ]
    if live:
        queues = sorted({queue for worker in live for queue in worker.queues})
        text = f"no live worker serves the queue {job.queue!r}{nearest(job.queue, queues)}"
        return [Finding("queue_not_served", f"{text} (served: {', '.join(queues)})")]
    silent = f" ({len(workers)} registered, silent for too long)" if workers else ""
    return [Finding("no_worker", f"no worker is running{silent}")]


def worker_rates(job: JobRecord, workers: Sequence[WorkerRecord]) -> list[Finding]:
    """The rate limits of single workers. Empty if one of ``workers`` has none for the job."""
    by_limit: dict[str, list[WorkerRecord]] = {}
    for worker in workers:
        details = details_of(worker)
        rates = {
            f"task {job.task}": details.task_rates.get(job.task),
            f"queue {job.queue}": details.queue_rates.get(job.queue),
        }
        if not any(rates.values()):
            return []
        for subject, rate in rates.items():
            if rate:
                by_limit.setdefault(f"the rate limit of {subject} is {rate}", []).append(worker)
    return [
        Finding(
            "worker_rate", f"it waits for its turn: {limit} per worker, on {worker_names(each)}"
        )
        for limit, each in by_limit.items()
    ]


def deferring_rates(job: JobRecord, workers: Sequence[WorkerRecord], now: float) -> list[Finding]:
    """The `worker_rates` for which a worker has put a queued job aside."""
    if not _may_be_deferred(job, now):
        return []
    live = [each for each in workers if not is_gone(each, now)]
    serving = [each for each in live if job.queue in each.queues and job.task in each.tasks]
    return worker_rates(job, [each for each in serving if each.id == job.worker] or serving)


def _may_be_deferred(job: JobRecord, now: float) -> bool:
    is_soon = job.worker is not None and 0 < job.visible_at - now <= LONGEST_DEFERRAL
    return is_soon and not waits_for_eta(job, now)


def ahead(
    job: JobRecord, workers: Sequence[WorkerRecord], queues: Sequence[QueueStats], now: float
) -> list[Finding]:
    """Why the active workers have not taken a ready job. There is always a finding."""
    serving = [
        worker
        for worker in workers
        if _may_serve(worker, job.queue) and state_of(worker, now) == "active"
    ]
    able = [each for each in serving if job.task in each.tasks or _is_unknown(each, "tasks")]
    findings = []
    if not able:
        text = f"{worker_names(serving)} serves its queue, but does not know the task {job.task!r}"
        findings.append(Finding("task_unknown", text))
    findings += worker_rates(job, able) + _at_max_running(job, serving, queues)
    served = {queue for worker in serving for queue in worker.queues}
    waiting = [
        item
        for stats in queues
        if stats.queue in served
        for item in stats.ready_by_priority.items()
    ]
    if urgent := sum(count for priority, count in waiting if priority > job.priority):
        text = f"{urgent:,} jobs of higher priority are ready in the queues of its workers"
        findings.append(Finding("higher_priority", text))
    if all(0 < worker.concurrency <= worker.running for worker in serving):
        slots = sum(worker.concurrency for worker in serving)
        findings.append(Finding("workers_busy", f"all {slots} slots that serve its queue are busy"))
    if (equal := sum(count for priority, count in waiting if priority == job.priority)) > 1:
        text = f"{equal:,} jobs of its priority are ready, itself included; the oldest is first"
        return [*(findings or [Finding("ready", "it is ready")]), Finding("in_line", text)]
    return findings or [Finding("ready", "it is ready: the next free slot takes it")]


def has_not_started(job: JobRecord, holder: WorkerRecord | None, now: float) -> bool:
    """Whether the worker that has leased a job reports that it only holds it."""
    if holder is None or is_gone(holder, now):
        return False
    details = details_of(holder)
    lists_all = len(details.jobs) >= holder.running
    is_listed = any(each.id == job.id for each in details.jobs)
    return job.queue in details.reserved and lists_all and not is_listed


def reserved_and_deferred(
    store: Transport, jobs: Sequence[JobRecord], now: float
) -> tuple[set[str], set[str]]:
    """The ids of those ``jobs`` that are leased and have not started, and of those whose delay ends
    only with a worker's next look at its rate limit. Raises `TransportError`."""
    leased = [job for job in jobs if job.state is JobState.RUNNING]
    queued = [job for job in jobs if job.state is JobState.QUEUED and _may_be_deferred(job, now)]
    workers = store.workers() if leased or queued else []
    by_id = {worker.id: worker for worker in workers}
    return (
        {job.id for job in leased if has_not_started(job, by_id.get(job.worker or ""), now)},
        {job.id for job in queued if deferring_rates(job, workers, now)},
    )


def worker_names(workers: Sequence[WorkerRecord]) -> str:
    names = [worker.id for worker in workers]
    return names[0] if len(names) == 1 else f"{names[0]} (and {len(names) - 1} more)"


def _at_max_running(
    job: JobRecord, serving: Sequence[WorkerRecord], queues: Sequence[QueueStats]
) -> list[Finding]:
    """The store's count is newer than the workers' lists, but a caller may not have read it."""
    details = [details_of(worker) for worker in serving]
    quotas = [each.max_running.get(job.queue, 0) for each in details]
    leased = [stats.running for stats in queues if stats.queue == job.queue]
    taken = sum(leased or (each.running_in(job.queue) for each in details))
    if not all(quotas) or taken < sum(quotas):
        return []
    text = f"its queue {job.queue!r} has reached its max_running of {sum(quotas)}"
    return [Finding("max_running", f"{text} on {worker_names(serving)}")]


def _may_serve(worker: WorkerRecord, queue: str) -> bool:
    return queue in worker.queues or _is_unknown(worker, "queues")


def _is_unknown(worker: WorkerRecord, field: str) -> bool:
    return field in details_of(worker).unknown
