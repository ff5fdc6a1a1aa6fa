"""Handle calls whose job id or idempotency key the store already has."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence

import msgspec
from msgspec.structs import replace

from taskmq.errors import IdempotencyConflict
from taskmq.jobs.envelope import Envelope, Sealed, fingerprint, has_arguments, seal, try_load
from taskmq.jobs.ids import new_id
from taskmq.jobs.key_scopes import scoped_key
from taskmq.records import JobRecord
from taskmq.states import JobState

from . import Enqueued, Transport
from .documents import progress
from .rescheduling import submitted_eta

__all__ = [
    "Enqueue",
    "after_lost_reply",
    "as_new_generation",
    "is_same_call",
    "may_reuse_id",
    "retry_conflict",
    "reuse_ids",
]

Enqueue = Callable[[Sequence[Sealed]], Sequence[Enqueued]]


def retry_conflict(
    enqueue: Enqueue, sealed: Sequence[Sealed], conflict: IdempotencyConflict
) -> Sequence[Enqueued]:
    """Try again with the fingerprint that versions before 0.4 stored, of a custom codec's output.
    Raises the conflict if that differs too."""
    while any(job.envelope.fingerprint for job in sealed if job.envelope.key == conflict.key):
        sealed = [_encoded_only(job) if job.envelope.key == conflict.key else job for job in sealed]
        try:
            return enqueue(sealed)
        except IdempotencyConflict as another:
            conflict = another
    raise conflict


def _encoded_only(job: Sealed) -> Sealed:
    envelope = replace(job.envelope, fingerprint=None)
    return Sealed(envelope, msgspec.json.encode(envelope), job.capacity)


def reuse_ids(
    store: Transport,
    enqueue: Enqueue,
    sealed: Sequence[Sealed],
    answers: Sequence[Enqueued],
    *,
    is_relayed: bool = False,
    scope_headers: Sequence[str] = (),
) -> list[Enqueued]:
    """Store each call whose id belongs to a revoked job. Raises `IdempotencyConflict` if an id
    belongs to a job that may be other work; the store has the rest of the batch then.

    A relay can send one call twice, which must not undo its revocation.
    """
    final, free, refused = list(answers), [], []
    for index, job in _holders(store, sealed, answers):
        call = sealed[index].envelope
        if is_relayed and is_same_call(job, call):
            continue
        if may_reuse_id(job, call):
            free.append(index)
            progress.delete(store, job.id)
        elif problem := _problem(job, call, scope_headers):
            message = f"this call of {call.task} was not stored: job {job.id!r} {problem}"
            refused.append((job.id, message))
    if free:
        store.forget([sealed[index].envelope.id for index in free])
        calls = [as_new_generation(sealed[index]) for index in free]
        for index, answer in zip(free, enqueue(calls), strict=True):
            final[index] = answer
    if refused:
        (job_id, message), others = refused[0], len(sealed) - len(refused)
        if len(sealed) > 1:
            message += f". Of the batch's {len(sealed)} calls, {others} are stored"
        raise IdempotencyConflict(message, key=job_id, job_id=job_id)
    return final


def as_new_generation(job: Sealed) -> Sealed:
    """The call with other step keys than the revoked job had. Its size was already checked."""
    return seal(replace(job.envelope, generation=new_id()), sys.maxsize, job.capacity)


def after_lost_reply(
    store: Transport, sealed: Sequence[Sealed], answers: Sequence[Enqueued]
) -> list[Enqueued]:
    """The answers to a repeated request. A job that the first request stored counts as created."""
    final = list(answers)
    for index, job in _holders(store, sealed, answers):
        final[index] = Enqueued(job.id, is_same_call(job, sealed[index].envelope))
    return final


def may_reuse_id(job: JobRecord, call: Envelope) -> bool:
    """Whether a call replaces the job that has its id. An idempotency key outlasts a revocation,
    and the jobs of a workflow can only be stored together."""
    return job.state is JobState.REVOKED and not _has_same_key(job, call) and not _is_linked(call)


def is_same_call(job: JobRecord, call: Envelope) -> bool:
    """Whether the job was stored by this very call."""
    stored = try_load(job.envelope)
    if stored is None:
        return call.enqueued_at <= job.enqueued_at
    return (stored.enqueued_at, submitted_eta(job.envelope)) == (call.enqueued_at, call.eta)


def _holders(
    store: Transport, sealed: Sequence[Sealed], answers: Sequence[Enqueued]
) -> list[tuple[int, JobRecord]]:
    """The position of each call whose id was taken, with the job that has it."""
    taken = {
        index: answer.job_id
        for index, answer in enumerate(answers)
        if not answer.created and answer.job_id == sealed[index].envelope.id
    }
    jobs = store.get(list(taken.values())) if taken else []
    return [(index, job) for index, job in zip(taken, jobs, strict=True) if job is not None]


def _is_linked(call: Envelope) -> bool:
    return call.workflow is not None or call.feeds or bool(call.after)


def _has_same_key(job: JobRecord, call: Envelope) -> bool:
    stored = None if call.key is None else try_load(job.envelope)
    return stored is not None and stored.key == call.key


def _is_being_revoked(job: JobRecord) -> bool:
    return job.state is JobState.RUNNING and job.cancel_requested


def _problem(job: JobRecord, call: Envelope, scope_headers: Sequence[str]) -> str | None:
    if _has_same_key(job, call):  # the store has compared the arguments
        return None
    if _is_being_revoked(job):
        return "was revoked, but has not stopped yet. Call wait() on it first, or use another id"
    if job.state is JobState.REVOKED:
        return "was revoked, and a workflow cannot reuse its id. Call forget() on it first"
    stored = try_load(job.envelope)
    if stored is None or not has_arguments(stored):  # a success deletes them
        finished = (
            f"has already ended ({job.state}). Forget it first, or use another id. To make a call "
            "safe to repeat, give it a key="
        )
        return None if _is_linked(call) else finished
    if len({scoped_key("", each.headers, scope_headers) for each in (stored, call)}) > 1:
        return f"has another {' or '.join(scope_headers)}. Ids are not scoped: put that in the id"
    if fingerprint(stored) == fingerprint(call):
        return None
    advice = "Revoke or forget it first, or use another id"
    return f"({job.state}) has another task or other arguments. {advice}"
