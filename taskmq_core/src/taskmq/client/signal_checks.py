"""Check a signal against its job's waits, before it is stored."""

from __future__ import annotations

import msgspec

from taskmq.base.validation import nearest
from taskmq.codec import JSON, Payload
from taskmq.errors import EncodeError, StepError
from taskmq.states import TERMINAL
from taskmq.steps.continuations import latest_job
from taskmq.transport import Transport
from taskmq.transport.documents import step_records as records
from taskmq.transport.documents.signal_types import mismatch, text_of
from taskmq.transport.documents.step_records import Records, SentSignal, Step

__all__ = ["answered_error", "check_signal", "wait_to_answer"]


def check_signal(known: Records, job_id: str, signal: SentSignal) -> None:
    """Raises `StepError` if the signal's wait is not open, and `EncodeError` if its value does not
    fit the wait that would take it."""
    waits = [step for step in known.open_waits() if signal.is_for(step)]
    if waits:
        _check_value(waits[0], signal.name, signal.value)
    elif signal.wait is not None:
        if any(step.wait_id == signal.wait for step in known.open_waits()):
            raise StepError(f"signal {signal.name!r} was not sent: that wait is for another name")
        raise answered_error(job_id, signal.name)


def wait_to_answer(store: Transport, job_id: str, name: str, key: str | None) -> str | None:
    """The wait that an operator means who has named none; ``None`` for one that is still to come.
    Raises `StepError` if somebody else may have answered it, or if the name looks mistyped."""
    job = latest_job(store, job_id)
    if job is None or job.state in TERMINAL or not store.capabilities.steps:
        return None
    known = records.read(store, job.id)
    if key is not None and f"{records.SIGNAL}key:{key}" in known.signals:
        return None
    waits = known.open_waits()
    own = [step.wait_id for step in waits if name in step.names]
    is_answered = any(each.name == name and not each.is_refused for each in known.signals.values())
    if len(own) > 1 or (own and is_answered):
        raise StepError(
            f"job {job_id} has more than one wait for {name!r}, so nothing was sent. Look at its "
            f"steps, and name the wait that you answer: {', '.join(own)}"
        )
    if is_answered:
        raise StepError(f"job {job_id} has an answer for {name!r} already, so nothing was sent")
    if not own and nearest(name, [each for step in waits for each in step.names]):
        # The name is not quoted, because a task may build it from a secret.
        raise StepError(f"job {job_id} waits for a similar name, not {name!r}: nothing was sent")
    return own[0] if own else None


def answered_error(job_id: str, name: str) -> StepError:
    return StepError(
        f"signal {name!r} was not sent: that wait of job {job_id} has an answer already, or has "
        "ended. Look at the job again"
    )


def _check_value(wait: Step, name: str, value: Payload | None) -> None:
    """A value in another codec may need the worker's types, so the worker checks it."""
    if wait.expects is None or value is None or value.codec != JSON:
        return
    if problem := mismatch(wait.expects, msgspec.json.decode(value.data)):
        expected = text_of(wait.expects)
        raise EncodeError(f"signal {name!r} was not sent: the job waits for {expected}. {problem}")
