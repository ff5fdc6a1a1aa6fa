"""The jobs that a job has added at run time, which the option ``after`` waits for too.

A store does that by itself only for the dependents that it has when a job calls ``extend``. So the
job's record keeps the ids, in a header of its envelope.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec.structs import replace

from taskmq.jobs.envelope import NOT_KEPT, Envelope, load, try_load, without_arguments
from taskmq.jobs.kept_arguments import with_kept_arguments
from taskmq.records import JobRecord
from taskmq.transport import Ack, Transport
from taskmq.transport.job_states import states_of

__all__ = [
    "ADDED",
    "added_ids",
    "added_jobs",
    "extension_of",
    "is_stand_in",
    "lost_envelope",
    "with_added_ids",
    "with_kept_headers",
]

ADDED = "taskmq.added"
"""The header. The job that supplies a replacement's result has the other final jobs in it."""
OTHER_ENDS = "taskmq.other_ends"
"""A header of a succeeded job: how many of its first ids are such final jobs."""


def added_ids(envelope: Envelope) -> list[str]:
    ids = envelope.headers.get(ADDED)
    return [each for each in ids if isinstance(each, str)] if isinstance(ids, list) else []


def is_stand_in(envelope: Envelope) -> bool:
    """Whether the envelope stands in for one that was deleted with its job's success."""
    return ADDED in envelope.headers and envelope.args == NOT_KEPT


def lost_envelope(job: JobRecord) -> bool:
    """Whether the job's success has deleted its envelope."""
    envelope = try_load(job.envelope) if job.envelope else None
    return not job.envelope or (envelope is not None and is_stand_in(envelope))


def with_added_ids(ack: Ack, envelope: Envelope, keep_arguments: int) -> Ack:
    """An ack that keeps the ids with the job's record."""
    ends = added_ids(envelope)
    headers: dict[str, object] = {ADDED: [*ends, *(job.envelope.id for job in ack.spawn)]}
    if ends:
        headers[OTHER_ENDS] = len(ends)
    return with_kept_headers(ack, envelope, keep_arguments, headers)


def with_kept_headers(
    ack: Ack, envelope: Envelope, keep_arguments: int, headers: dict[str, object]
) -> Ack:
    """An ack that adds the headers to its kept envelope, or to a stand-in."""
    kept = with_kept_arguments(ack, keep_arguments) if keep_arguments else ack
    if isinstance(kept, Ack) and kept.envelope:
        base = load(kept.envelope)
    else:
        base = Envelope(v=envelope.v, id=envelope.id, task=envelope.task, queue=envelope.queue)
        base = without_arguments(replace(base, workflow=envelope.workflow, headers={ADDED: []}))
    return replace(ack, envelope=msgspec.json.encode(replace(base, headers=base.headers | headers)))


def added_jobs(store: Transport, jobs: Iterable[JobRecord | None]) -> list[JobRecord]:
    """The stored jobs that these have added or were replaced by, at any depth."""
    level = [job for job in jobs if job is not None]
    seen = {job.id for job in level}
    found: list[JobRecord] = []
    while ids := sorted({each for job in level for each in _following(job)} - seen):
        seen.update(ids)
        level = list(filter(None, states_of(store, ids, with_envelopes=True)))
        found += level
    return found


def extension_of(job: JobRecord) -> list[str]:
    """The jobs that a succeeded job has added with ``extend``."""
    envelope = _envelope_of(job)
    return [] if envelope is None else added_ids(envelope)[envelope.headers.get(OTHER_ENDS, 0) :]


def _envelope_of(job: JobRecord) -> Envelope | None:
    return try_load(job.envelope) if ADDED.encode() in job.envelope else None


def _following(job: JobRecord) -> list[str]:
    envelope = _envelope_of(job)
    ids = [] if envelope is None else added_ids(envelope)
    return ids if job.delegated_to is None else [*ids, job.delegated_to]
