"""The stored form of a job, and the sorted sets that index it."""

from __future__ import annotations

from typing import Any

import msgspec

from taskmq.errors import StoreCorrupt
from taskmq.states import TERMINAL, JobState
from taskmq.transports.memory.job import Job
from taskmq.transports.memory.lanes import READY_STATES

__all__ = [
    "StoredJob",
    "decode_job",
    "encode",
    "id_of",
    "index_entries",
    "member_of",
    "scored",
    "sequence_of",
]

SEQUENCE_DIGITS = 13


class StoredJob(Job, kw_only=True, omit_defaults=True, gc=False):
    """A MessagePack map: the names and defaults of the fields are part of the stored format."""

    is_delayed: bool = False
    dependents: list[str] = []  # noqa: RUF012  # msgspec copies the default
    has_edge_table: bool = False
    failure_ttl: float | None = None

    @property
    def is_ready(self) -> bool:
        return self.state in READY_STATES and not self.is_delayed


encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(StoredJob).decode


def decode_job(job_id: str, data: bytes) -> StoredJob:
    """Raises `StoreCorrupt`."""
    try:
        return _decode(data)
    except msgspec.DecodeError as error:
        raise StoreCorrupt(
            f"the record of job {job_id} in Redis was not written by taskmq ({error}); delete it"
        ) from error


def member_of(job: Job) -> bytes:
    """A job's name in the sorted sets. Members with equal scores sort by sequence."""
    return f"{job.sequence:013x}{job.id}".encode()


def id_of(member: bytes) -> str:
    return member[SEQUENCE_DIGITS:].decode()


def sequence_of(member: bytes) -> int:
    return int(member[:SEQUENCE_DIGITS], 16)


def index_entries(job: StoredJob) -> dict[str, float]:
    """The job's score in each sorted set that it belongs to."""
    queue, state = job.queue, job.state
    entries: dict[str, float] = {"order": job.sequence}
    if state is JobState.RUNNING:
        entries[f"leased:{queue}"] = job.lease_until or 0.0
    elif state not in TERMINAL:
        _add_unstarted(job, entries)
    elif state is not JobState.FAILED:
        entries["finished"] = (job.finished_at or 0.0) + job.result_ttl
    else:
        entries[f"dead:{queue}"] = job.sequence
        if job.failure_ttl is not None:
            entries["finished"] = (job.finished_at or 0.0) + job.failure_ttl
    if job.workflow is not None:
        entries[f"workflow:{job.workflow}"] = job.sequence
    if job.revoked_at is not None:
        entries["revoked"] = job.sequence
    return entries


def _add_unstarted(job: StoredJob, entries: dict[str, float]) -> None:
    queue = job.queue
    if job.state is JobState.WAITING:
        entries[f"waiting:{queue}"] = job.sequence
    elif job.is_delayed:
        entries[f"delayed:{queue}"] = job.visible_at
        if job.is_suspended:
            entries[f"suspended:{queue}"] = job.visible_at
    else:
        entries[f"ready:{queue}"] = -job.priority
        entries[f"ready_since:{queue}"] = job.visible_at
    if job.expires_at is not None:
        entries[f"expiring:{queue}"] = job.expires_at
    if job.parked_at is not None and job.state is JobState.QUEUED:
        entries["park_ends"] = job.parked_at + (job.park_ttl or 0.0)
        if job.is_delayed:
            entries[f"parked:{queue}"] = job.visible_at


def scored(reply: list[Any]) -> list[tuple[float, bytes]]:
    """The scores and members of a ``WITHSCORES`` reply, in RESP2 or RESP3."""
    is_flat = bool(reply) and isinstance(reply[0], bytes)
    pairs = zip(reply[::2], reply[1::2], strict=True) if is_flat else reply
    return [(float(score), member) for member, score in pairs]
