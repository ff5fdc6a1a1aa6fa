"""The rules of `taskmq.transport.Rescheduling` that all stores share."""

from __future__ import annotations

import msgspec

from taskmq.jobs.deliveries import ON_HOLD
from taskmq.jobs.envelope import try_load
from taskmq.jobs.options import FROM_READY
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState

__all__ = ["stays_due", "submitted_eta", "why_not_movable", "with_eta"]

SUBMITTED_ETA = "submitted_eta"
"""The field of a rescheduled envelope that keeps its first ``eta``."""

_decode_fields = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


def why_not_movable(job: JobRecord, due_at: float) -> str:
    """Why a job cannot be made due at that time; empty if it can. ``reschedule.lua`` and
    ``reschedule.sql`` have the same conditions."""
    if job.state in TERMINAL:
        return f"has finished ({job.state})"
    if job.state is JobState.RUNNING:
        return "has been taken by a worker"
    if job.has_suspended:
        return "has started, and continues after a step"
    if job.delegated_to is not None:
        return f"takes its result from job {job.delegated_to}"
    if job.visible_at == ON_HOLD:
        return "is being moved from another store"
    if job.expires_at is not None and job.expires_at <= due_at:
        return "would expire before that time"
    return ""


def stays_due(job: JobRecord, due_at: float, now: float) -> bool:
    """Whether there is nothing to change, so that the job keeps its lane and its waiting time."""
    return job.state is not JobState.WAITING and max(job.visible_at, due_at) <= now


def with_eta(data: bytes, eta: float) -> bytes:
    """An envelope with another ``eta``, from which workers measure the job's wait. Its other fields
    keep their bytes, including unknown ones. An unreadable envelope is returned unchanged."""
    envelope = try_load(data)
    if envelope is None:
        return data
    fields = _decode_fields(data)
    changes: dict[str, object] = {"eta": eta, SUBMITTED_ETA: submitted_eta(data)}
    if FROM_READY["eta"] in envelope.headers:  # a worker would add this delay to the new time
        changes["headers"] = headers = _decode_fields(fields["headers"])
        del headers[FROM_READY["eta"]]
    return msgspec.json.encode({**fields, **changes})


def submitted_eta(data: bytes) -> object:
    """The ``eta`` of a readable envelope before any reschedule."""
    fields = _decode_fields(data)
    return msgspec.json.decode(fields.get(SUBMITTED_ETA, fields.get("eta", b"null")))
