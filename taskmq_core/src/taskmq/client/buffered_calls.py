"""Store calls that were made a while ago: those in the outbox or the spool."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from taskmq.codec import ENCRYPTED
from taskmq.errors import IdempotencyConflict, TransportUnavailable
from taskmq.jobs.envelope import Envelope, Sealed, fingerprint, has_keys, is_debounced, try_load
from taskmq.jobs.limits import entry_name
from taskmq.states import JobState
from taskmq.transport import Enqueued, Transport, unique_holders
from taskmq.transport.documents import aliases
from taskmq.transport.documents.declarations import KIND, scope_headers_of
from taskmq.transport.earlier_jobs import outside_ids, with_stored_ids
from taskmq.transport.repeated_calls import retry_conflict, reuse_ids

__all__ = ["enqueue_late", "with_newest_arguments"]


def enqueue_late(store: Transport, sealed: Sequence[Sealed]) -> list[Enqueued]:
    """Raises as `taskmq.transport.Producer.enqueue` does. It is safe to repeat."""
    for job in sealed:
        if job.envelope.codec == ENCRYPTED and has_keys(job.envelope):  # they are yet to be hashed
            raise TransportUnavailable(
                f"job {job.envelope.id} is encrypted, and waits for a process that can decrypt "
                "it: add its key to encryption_keys"
            )
    sealed = with_newest_arguments(store, sealed)
    sealed = with_stored_ids(sealed, aliases.jobs_of(store, outside_ids(sealed)))
    answers: Sequence[Enqueued]
    try:
        answers = store.enqueue(sealed)
    except IdempotencyConflict as conflict:
        answers = retry_conflict(store.enqueue, sealed, conflict)
    # A relay may not have the app's middleware, so the workers' declarations name the scope.
    declared = () if all(each.created for each in answers) else store.documents(KIND)
    scope = sorted(set(scope_headers_of(each.data for each in declared)))
    return reuse_ids(store, store.enqueue, sealed, answers, is_relayed=True, scope_headers=scope)


def with_newest_arguments(store: Transport, sealed: Sequence[Sealed]) -> Sequence[Sealed]:
    """Turn each debounced call that a newer one has overtaken into a repeat of that one.

    It is still sent, because its job has to start after its transaction has committed.
    """
    names = {index: name for index, job in enumerate(sealed) if (name := _name_of(job.envelope))}
    if not names:
        return sealed
    newest, changed = _waiting_calls(store, sorted(set(names.values()))), list(sealed)
    for index, name in names.items():
        call = sealed[index].envelope
        if name in newest and newest[name].enqueued_at > call.enqueued_at:
            changed[index] = _as_repeat_of(newest[name], sealed[index])
        else:
            newest[name] = call
    return changed


def _name_of(call: Envelope) -> str | None:
    return entry_name(call.task, call.unique) if call.unique and is_debounced(call) else None


def _waiting_calls(store: Transport, names: Sequence[str]) -> dict[str, Envelope]:
    ids = unique_holders(store, names)
    jobs = filter(None, store.get(ids) if ids else [])
    waiting = (job for job in jobs if job.state is JobState.QUEUED and not job.deliveries)
    calls = filter(None, (try_load(job.envelope) for job in waiting))
    return {name: call for call in calls if (name := _name_of(call))}


def _as_repeat_of(newer: Envelope, late: Sealed) -> Sealed:
    """The call keeps its id and its keys."""
    own = late.envelope
    mark = None if own.key is None else fingerprint(own).hex()
    envelope = replace(
        newer, id=own.id, key=own.key, key_ttl=own.key_ttl, fingerprint=mark, unique=own.unique
    )
    capacity = late.capacity if newer.queue == own.queue else None
    return Sealed(envelope, msgspec.json.encode(envelope), capacity)
