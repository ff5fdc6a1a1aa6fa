"""Show a job's steps, run a delayed job now, and drop steps before a replay."""

from __future__ import annotations

from typing import Literal

import msgspec

from taskmq.base.validation import nearest
from taskmq.codec import ENCRYPTED, Payload
from taskmq.errors import DecryptionError, JobFinished, StepError, UnknownJob
from taskmq.jobs.documents import JOB_REVISION, DocumentChange, job_kind
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport, checkpoints_of
from taskmq.transport.documents import step_records as records
from taskmq.transport.documents.signal_types import text_of
from taskmq.transport.documents.step_records import Kind, Records, Step

__all__ = [
    "JobSteps",
    "StepInfo",
    "drop_steps",
    "run_delayed",
    "run_now",
    "steps_of",
    "was_run_now",
    "why_not_run_now",
]

RUN_NOW = records.outcome_name("run-now")
HIDDEN = "(encrypted)"
State = Literal["done", "waiting", "timed out", "cancelled", "in progress", "unknown"]


class StepInfo(msgspec.Struct, frozen=True, kw_only=True):
    """One step, for people. ``value`` is its value, its cursor or its signal's value, encoded."""

    kind: Kind
    name: str
    state: State
    at: float
    value: Payload | None
    until: float | None
    count: int
    signals: tuple[str, ...]
    """The signals that a wait accepts, or the one that it has consumed."""
    children: tuple[str, ...]
    wait_id: str | None = None
    """For a wait that has no answer yet: the ``wait`` of `Result.signal`."""
    expects: str = ""
    """The type of value that such a wait accepts, if that is known."""


class JobSteps(msgspec.Struct, frozen=True):
    """A job's steps in the order of recording, and the names of its unconsumed signals."""

    steps: list[StepInfo]
    pending_signals: list[str]

    @property
    def are_hidden(self) -> bool:
        """Whether they are encrypted with a key that this process lacks."""
        return any(step.state == "unknown" for step in self.steps)

    @property
    def waiting(self) -> list[StepInfo]:
        """The sleeps, waits and runs that have not ended."""
        return [step for step in self.steps if step.state == "waiting"]


def steps_of(store: Transport, job_id: str, now: float) -> JobSteps:
    """Read a job's steps; none on a store without them, and one placeholder without their
    encryption key. Raises `TransportError`."""
    if not store.capabilities.steps:
        return JobSteps([], [])
    try:
        known = records.read(store, job_id)
    except DecryptionError:
        value = Payload(ENCRYPTED, b"")
        hidden = Step(kind="step", name=HIDDEN, number=0, at=now, is_done=True, value=value)
        known = Records(steps={hidden.name: hidden})
    steps = sorted(known.steps.values(), key=lambda step: step.number)
    pending = [each.name for each in known.unconsumed_signals().values() if not each.is_refused]
    unanswered = {step.wait_id for step in known.open_waits()}
    return JobSteps([_info(known, step, now, unanswered) for step in steps], pending)


def run_now(store: Transport, job_id: str) -> bool:
    """Make a delayed job visible now, and end its sleeps. A wait for a signal or for children
    goes on. Returns false if the job is finished or unknown."""
    checkpoints = checkpoints_of(store)
    sleeps = [step for step in records.read(store, job_id).steps.values() if step.kind == "sleep"]
    skips = {records.outcome_name(str(step.outcome)): records.encode([]) for step in sleeps}
    return checkpoints.wake(job_id, {**skips, RUN_NOW: records.encode([])}, any_delay=True)


def was_run_now(store: Transport, job_id: str) -> bool:
    """Whether `run_now` was called for the job, for a front end that enforces an ``eta`` itself."""
    return bool(store.documents(job_kind(job_id), [RUN_NOW]))


def why_not_run_now(job: JobRecord, steps: JobSteps, now: float) -> str:
    """Why `run_now` would not move the job on; empty if it would."""
    if job.state not in (JobState.QUEUED, JobState.RETRYING) or job.visible_at <= now:
        return f"is not delayed ({job.state})"
    kinds = {step.kind for step in steps.waiting} if job.has_suspended else set()
    if kinds and "sleep" not in kinds:
        return "waits for a signal" if "wait" in kinds else "waits for its child jobs"
    return ""


def run_delayed(store: Transport, job_id: str, now: float) -> str:
    """`run_now` for an operator: return `why_not_run_now`, and change nothing unless it is empty.
    Raises `UnknownJob` and `JobFinished`."""
    checkpoints_of(store)
    (job,) = store.get([job_id])
    if job is None:
        raise UnknownJob(f"job {job_id} is unknown, or no worker has taken its message yet")
    if job.state in TERMINAL:
        raise JobFinished(f"job {job_id} has finished ({job.state})")
    reason = why_not_run_now(job, steps_of(store, job_id, now), now)
    if not reason and not run_now(store, job_id):
        return "has just finished, or no worker has taken its message yet"
    return reason


def drop_steps(store: Transport, job_id: str, name: str) -> None:
    """Delete the first step with this name, and all that were recorded after it. Their waits get
    new answers. The job must not be able to run meanwhile. Raises `StepError` if it has no such
    step."""
    known = records.read(store, job_id)
    numbers = [step.number for step in known.steps.values() if name in (step.name, *step.names)]
    if not numbers:
        hint = nearest(name, {step.name for step in known.steps.values()})
        raise StepError(f"job {job_id} has recorded no step {name!r}{hint}")
    first, kind = min(numbers), job_kind(job_id)
    dropped = {key: step for key, step in known.steps.items() if step.number >= first}
    changes: dict[str, bytes | None] = dict.fromkeys(known.documents_of(dropped))
    for document in [step.signal for step in dropped.values() if step.signal is not None]:
        used = msgspec.structs.replace(known.signals[document], value=None, is_refused=True)
        changes |= known.rename_signal(document, used)
    store.write(
        [
            DocumentChange(
                kind=kind,
                name=key,
                data=data,
                revision=JOB_REVISION,
                expected=JOB_REVISION if data is None else None,
            )
            for key, data in changes.items()
        ]
    )


def _info(known: Records, step: Step, now: float, unanswered: set[str]) -> StepInfo:
    is_open = step.kind == "wait" and step.wait_id in unanswered
    signal = None if step.signal is None else known.signals.get(step.signal)
    return StepInfo(
        kind=step.kind,
        name=step.name,
        state=_state(known, step, now),
        at=step.at,
        value=step.value if signal is None else signal.value,
        until=step.until,
        count=step.count,
        signals=step.names if signal is None else (signal.name,),
        children=step.children,
        wait_id=step.wait_id if is_open else None,
        expects=text_of(step.expects) if is_open and step.expects else "",
    )


def _state(known: Records, step: Step, now: float) -> State:
    if step.name == HIDDEN and step.value is not None and step.value.codec == ENCRYPTED:
        return "unknown"
    if step.is_done:
        return "timed out" if step.kind == "wait" and step.signal is None else "done"
    if step.is_cancelled:
        return "cancelled"
    if step.kind == "iterate":
        return "in progress"
    has_slept = step.kind == "sleep" and step.until is not None and step.until <= now
    return "done" if has_slept or known.outcome_of(step) is not None else "waiting"
