"""Find a job's last progress report: a native one, or the custom state of a Celery task."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from taskmq.codec import JSON, Payload
from taskmq.records import JobRecord
from taskmq.transport import Transport
from taskmq.transport.documents import progress
from taskmq.transport.documents.added_jobs import lost_envelope
from taskmq.transport.documents.progress import Report

from .operator_ports import OperatorPorts

__all__ = ["UNDECODED", "native_reports", "report_of"]

CELERY_STATES = "celery.state"
"""The documents in which a Celery app without a result backend of its own keeps custom states."""
OUTCOME_STATES = ("SUCCESS", "FAILURE", "RETRY", "REVOKED")
UNDECODED = "a serializer other than JSON"
"""The codec of a report that was not decoded."""


def native_reports(store: Transport, job_ids: Sequence[str]) -> list[Report]:
    """The last reports of those jobs that have one, in one round trip."""
    found = store.documents(progress.KIND, job_ids) if job_ids else ()
    return [msgspec.json.decode(each.data, type=Report) for each in found]


def report_of(store: Transport, ports: OperatorPorts | None, job: JobRecord) -> Report | None:
    """``at`` is 0 if the time of the report is unknown. Raises `TransportError`."""
    if reports := native_reports(store, [job.id]):
        return reports[0]
    # A custom state outlives a success, but the arguments that would mask its secrets do not.
    if not lost_envelope(job) and (found := store.documents(CELERY_STATES, [job.id])):
        at, _, payload = msgspec.msgpack.decode(found[0].data, type=tuple[float, bool, bytes])
        try:
            return _custom_state(job, json.loads(payload), at)
        except (ValueError, RecursionError):
            return _custom_state(job, {}, at)
    if ports is not None and job.started_at and job.finished_at is None:
        state = ports.backend_state(job)
        return None if state is None else _custom_state(job, state, 0.0)
    return None


def _custom_state(job: JobRecord, state: Mapping[str, Any], at: float) -> Report | None:
    if not state:
        unknown = Report(job.id, "UNKNOWN", Payload(UNDECODED, b""), job.attempt, at)
        return unknown if job.finished_at is None else None
    status, meta = state.get("status") or "PROGRESS", state.get("result")
    is_automatic = meta is None or (isinstance(meta, dict) and meta.keys() == {"pid", "hostname"})
    if status in OUTCOME_STATES or (status in ("PENDING", "STARTED") and is_automatic):
        return None
    data = json.dumps(meta, default=str, skipkeys=True).encode()
    return Report(job.id, str(status), Payload(JSON, data), job.attempt, at)
