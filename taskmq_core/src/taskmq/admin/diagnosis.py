"""Explain why a job is not running, from the store's records."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from taskmq.base.text import counted
from taskmq.base.validation import nearest
from taskmq.jobs.deliveries import INDEFINITELY
from taskmq.records import JobRecord, PausedQueue, PausedWorkflow, QueueStats, WorkerRecord
from taskmq.states import TERMINAL, JobState

from .applied_limits import AppliedLimit
from .findings import Finding, format_duration
from .limit_findings import cool_downs, held_by, next_at_rate
from .process_liveness import has_exited_here
from .steps import JobSteps, StepInfo
from .worker_findings import (
    ahead,
    deferring_rates,
    has_not_started,
    no_worker,
    worker_names,
    worker_rates,
)
from .worker_states import describe_state, details_of, is_gone, state_of

__all__ = [
    "Blocked",
    "Finding",
    "Situation",
    "blocking",
    "diagnose",
    "format_duration",
    "is_indefinite",
]

MAX_WAITS = 5
"""Waits of a suspended job, and unfinished children, that get a finding each."""
PARKED = {
    "unknown_task": "no worker that took it knows the task",
    "arguments_do_not_fit": "its arguments do not fit the task's signature on the worker",
    "undecryptable": "it is encrypted with a key that the worker lacks, or is damaged",
    "undecodable_arguments": "the worker cannot decode its arguments",
    "unsupported_version": "it was written by a later version of taskmq than the worker's",
    "needs_asyncio_pool": "its task is async def, and the worker that took it has another pool",
    "needs_processes_pool": "it needs a child process, and that worker's log says why it got none",
    "needs_shared_store": "its task has a dedup key, and the worker's children lack the store",
}


@dataclass(frozen=True, slots=True)
class Situation:
    """The store's state around a job. ``now`` is epoch seconds; ``dependencies`` has the jobs
    that it waits for, by id. A held job needs its ``limits``."""

    now: float
    workers: Sequence[WorkerRecord] = ()
    queues: Sequence[QueueStats] = ()
    dependencies: Mapping[str, JobRecord | None] = field(default_factory=dict)
    paused: Sequence[PausedQueue] = ()
    paused_workflows: Sequence[PausedWorkflow] = ()
    steps: JobSteps = field(default_factory=lambda: JobSteps([], []))
    limits: Sequence[AppliedLimit] = ()

    def live(self) -> list[WorkerRecord]:
        return [worker for worker in self.workers if not is_gone(worker, self.now)]

    def serving(self, queue: str) -> list[WorkerRecord]:
        return [worker for worker in self.live() if queue in worker.queues]


@dataclass(frozen=True, slots=True)
class Blocked:
    """The jobs that wait behind a dead letter, with the ids of some. ``count`` is a lower bound
    unless ``is_complete``."""

    count: int
    is_complete: bool
    ids: tuple[str, ...]

    @property
    def text(self) -> str:
        if not self.count:
            return "any later job of its key"
        return f"{'' if self.is_complete else 'at least '}{counted(self.count, 'later job')}"


def diagnose(job: JobRecord | None, situation: Situation) -> list[Finding]:
    """Return the reasons, most relevant first. There is always at least one.

    >>> diagnose(None, Situation(now=0.0))[0].code
    'unknown_job'
    """
    if job is None:
        text = "the job is not in the store: it was never stored, or its result_ttl has passed"
        return [Finding("unknown_job", text)]
    return _BY_STATE[job.state](job, situation)


def is_indefinite(visible_at: float, now: float) -> bool:
    """Whether a job's delay stands for a wait without a deadline."""
    return visible_at - now > INDEFINITELY / 2


# -- waiting for a worker ------------------------------------------------------------------------


def _queued(job: JobRecord, situation: Situation) -> list[Finding]:
    now = situation.now
    if job.expires_at is not None and job.expires_at <= now:
        text = f"it expired {format_duration(now - job.expires_at)} ago and will never run; "
        return [Finding("expired", f"{text}the next poll of its queue removes it")]
    findings = [_paused(pause, now) for pause in situation.paused if pause.queue == job.queue]
    stopped = (pause for pause in situation.paused_workflows if pause.workflow == job.workflow)
    findings += [_workflow_paused(pause, now) for pause in stopped]
    cooling = cool_downs(job, situation.limits, now)
    findings += cooling
    if job.held is not None:
        findings.append(held_by(job, job.held, situation.limits, now))
        findings += _dead_first(situation.dependencies.get(job.held.waits_for or ""))
    elif job.parked_reason is not None:
        findings += _parked(job, situation)
    elif job.visible_at > now and job.has_suspended and situation.steps.waiting:
        findings += _suspended(job, situation)
    elif job.visible_at > now and job.has_suspended and situation.steps.are_hidden:
        findings.append(Finding("suspended", "it waits in a step, which is encrypted"))
    elif job.visible_at > now and (not cooling or job.state is JobState.RETRYING):
        findings += _not_due(job, situation)
    # Real Celery cannot take a job that a taskmq worker has stored.
    workers = [each for each in situation.workers if not job.worker or details_of(each).registered]
    return [*findings, *no_worker(job, workers, now)] or ahead(job, workers, situation.queues, now)


def _dead_first(first: JobRecord | None) -> list[Finding]:
    if first is None or first.state is not JobState.FAILED:
        return []
    text = f"job {first.id} is a dead letter, and blocks its key until it is replayed or deleted"
    return [Finding("key_blocked", text)]


def _paused(pause: PausedQueue, now: float) -> Finding:
    why = f" ({_first_line(pause.reason)})" if pause.reason else ""
    age = format_duration(now - pause.paused_at)
    text = f"its queue {pause.queue!r} was paused by {pause.by} {age}"
    return Finding("paused", f"{text} ago{why}; to resume: taskmq resume {pause.queue}")


def _workflow_paused(pause: PausedWorkflow, now: float) -> Finding:
    why = f" ({_first_line(pause.reason)})" if pause.reason else ""
    text = (
        f"its workflow was paused by {pause.by} {format_duration(now - pause.paused_at)} ago{why}"
    )
    how_to_resume = f"to resume: taskmq workflow resume {pause.workflow}"
    return Finding("workflow_paused", f"{text}; {how_to_resume}")


def _suspended(job: JobRecord, situation: Situation) -> list[Finding]:
    waits = situation.steps.waiting
    findings = [_wait(job, step, situation.now) for step in waits[:MAX_WAITS]]
    if len(waits) > MAX_WAITS:
        findings.append(Finding("more_waits", f"it has {len(waits) - MAX_WAITS:,} more waits"))
    children = [
        Finding("child", f"its child {child.id} ({child.task}) is {child.state}")
        for child in situation.dependencies.values()
        if child is not None and child.state not in TERMINAL
    ]
    return findings + children[:MAX_WAITS]


def _wait(job: JobRecord, step: StepInfo, now: float) -> Finding:
    left = "" if step.until is None else format_duration(step.until - now)
    if step.kind == "sleep":
        text = f"it sleeps in step {step.name!r} for another {left}"
        return Finding("sleeping", f"{text}; to end the sleep: taskmq run-now {job.id}")
    if step.kind == "run":
        count = len(step.children)
        children = "its child job" if count == 1 else f"its {count:,} child jobs"
        return Finding("awaits_children", f"it waits for {children} in step {step.name!r}")
    text = f"it waits for the signal {' or '.join(map(repr, step.signals))}"
    text += f" for another {left}" if left else ", without a timeout"
    if step.wait_id is None:
        return Finding("awaits_signal", f"its signal for {step.name!r} has arrived")
    command = f"taskmq signal {job.id} {shlex.quote(step.signals[0])} --wait {step.wait_id}"
    return Finding("awaits_signal", f"{text}; to send it: {command}")


def _not_due(job: JobRecord, situation: Situation) -> list[Finding]:
    now = situation.now
    at_rate = next_at_rate(job, situation.limits, now)
    rates = [at_rate] if at_rate else []
    rates += deferring_rates(job, situation.workers, now)
    if not rates or is_indefinite(job.visible_at, now):
        return [_delayed(job, now)]
    # A worker defers a job only until it looks again, so that delay is not the job's wait.
    return [_delayed(job, now), *rates] if job.state is JobState.RETRYING else rates


def _delayed(job: JobRecord, now: float) -> Finding:
    if job.has_suspended and is_indefinite(job.visible_at, now):
        return Finding("suspended", "it is suspended")  # its wait ended after the job was read
    wait = f"for another {format_duration(job.visible_at - now)}"
    if job.state is JobState.RETRYING:
        text = f"attempt {job.attempt - 1} failed; attempt {job.attempt} is delayed {wait}"
        if job.failure is not None:
            said = f": {_first_line(job.failure.message)}" if job.failure.message else ""
            text += f" ({job.failure.type}{said})"
        return Finding("retrying", text)
    return Finding("delayed", f"it is delayed {wait}")


def _parked(job: JobRecord, situation: Situation) -> list[Finding]:
    now, reason = situation.now, job.parked_reason or ""
    since = "" if job.parked_at is None else f" for {format_duration(now - job.parked_at)}"
    again = max(0.0, job.visible_at - now)
    text = f"it is parked{since}: {PARKED.get(reason, reason)}"
    findings = [Finding("parked", f"{text}; it is offered again in {format_duration(again)}")]
    if reason == "unknown_task":
        with_task = [worker for worker in situation.live() if job.task in worker.tasks]
        if with_task:
            text = f"{worker_names(with_task)} knows the task {job.task!r}"
            if not any(job.queue in worker.queues for worker in with_task):
                text += f", but does not serve the queue {job.queue!r}"
            findings.append(Finding("task_known_elsewhere", text))
        else:
            known = sorted({task for worker in situation.live() for task in worker.tasks})
            text = f"no live worker knows the task {job.task!r}{nearest(job.task, known)}"
            findings.append(Finding("task_unknown", text))
    return findings


# -- other states --------------------------------------------------------------------------------


def _running(job: JobRecord, situation: Situation) -> list[Finding]:
    findings = []
    now, until = situation.now, job.lease_until or situation.now
    holder = next((w for w in situation.workers if w.id == job.worker), None)
    started = "" if job.started_at is None else f" for {format_duration(now - job.started_at)}"
    if until > now and holder is not None and has_not_started(job, holder, now):
        findings += _reserved(job, holder)
    elif until > now and holder is not None and has_exited_here(holder):
        left = format_duration(until - now)
        text = f"it is not running any more: its lease ends in {left}, or when a worker reclaims it"
        findings.append(Finding("lease_abandoned", text))
    elif until > now:
        left = format_duration(until - now)
        text = f"it is running{started}: {job.worker} holds its lease for another {left}"
        findings.append(Finding("running", text))
    else:
        text = f"the lease of {job.worker} expired {format_duration(now - until)} ago"
        findings.append(Finding("lease_over", f"{text}; the next worker to poll reclaims it"))
    if job.cancel_requested:
        text = f"it was revoked{_by(job)} and has been asked to stop"
        findings.append(Finding("cancel_requested", text))
    if holder is None:
        text = f"{job.worker} is not registered any more: it exited without releasing the job"
        findings.append(Finding("worker_gone", text))
    elif (state := state_of(holder, now)) != "active":
        findings.append(Finding(f"worker_{state}", describe_state(holder, now)))
    return findings


def _reserved(job: JobRecord, holder: WorkerRecord) -> list[Finding]:
    findings = [Finding("reserved", f"{holder.id} has reserved it, and has not started it yet")]
    findings += worker_rates(job, [holder])
    if holder.running >= holder.concurrency:
        findings.append(Finding("workers_busy", f"all {holder.concurrency} of its slots are busy"))
    return findings


def _waiting(job: JobRecord, situation: Situation) -> list[Finding]:
    if job.delegated_to is not None and job.deliveries == 0:
        text = f"it was merged into job {job.delegated_to}, which has its key, and gets its result"
    elif not job.pending and not situation.dependencies:
        text = "a transaction held its key; a worker queues or merges it once that has ended"
    else:
        text = f"it waits for {job.pending} of the jobs that it depends on"
    findings = [Finding("waiting", text)]
    for job_id, dependency in situation.dependencies.items():
        if dependency is None:
            findings.append(Finding("dependency_gone", f"{job_id} is not in the store"))
        elif dependency.state is not JobState.SUCCEEDED:
            text = f"{job_id} ({dependency.task}) is {dependency.state}"
            findings.append(Finding("dependency", text))
    return findings


def blocking(blocked: Blocked) -> Finding:
    """The further finding for a dead letter that keeps its place in an ordered key."""
    return Finding("blocks", f"it blocks {blocked.text} until it is replayed or deleted")


def _failed(job: JobRecord, situation: Situation) -> list[Finding]:
    text = f"it is in the dead letters: {job.dead_reason or 'failed'}"
    if job.failure is not None:
        text += f" ({job.failure.type}: {_first_line(job.failure.message)})"
    findings = [Finding("dead", f"{text}; to run it again: taskmq dlq replay {job.id}")]
    if job.dead_reason == "cool_down":
        text = "it asked for cool-downs too often or for too long: check the service that it calls"
        findings.append(Finding("cooled_too_long", text))
    return findings


def _by(job: JobRecord) -> str:
    return f" by {job.revoked_by}" if job.revoked_by else ""


def _ended(code: str, text: str) -> Callable[[JobRecord, Situation], list[Finding]]:
    def findings(job: JobRecord, situation: Situation) -> list[Finding]:
        ended = job.finished_at
        when = "" if ended is None else f" {format_duration(situation.now - ended)} ago"
        return [Finding(code, text.format(when=when, by=_by(job)))]

    return findings


_BY_STATE: dict[JobState, Callable[[JobRecord, Situation], list[Finding]]] = {
    JobState.WAITING: _waiting,
    JobState.QUEUED: _queued,
    JobState.RETRYING: _queued,
    JobState.RUNNING: _running,
    JobState.SUCCEEDED: _ended("succeeded", "it succeeded{when}"),
    JobState.FAILED: _failed,
    JobState.EXPIRED: _ended("expired", "it expired{when}, before a worker could start it"),
    JobState.REVOKED: _ended("revoked", "it was revoked{by}{when}"),
    JobState.SKIPPED: _ended(
        "skipped", "it was skipped{when}: a job that it needed did not succeed"
    ),
}


def _first_line(text: str) -> str:
    return text.partition("\n")[0]
