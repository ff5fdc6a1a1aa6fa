"""Turn a row of the SQLite or PostgreSQL store into a `JobRecord`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from taskmq.codec import Payload
from taskmq.jobs.limits import Limit
from taskmq.records import Failure, Held, HistoryEntry, JobRecord
from taskmq.states import JobState

__all__ = ["held_in_order", "job_record"]

STATES = {state.value: state for state in JobState}
ID, GATE = 0, 28
"""Positions in a row."""

_decode_failure = msgspec.json.Decoder(Failure).decode
_decode_history = msgspec.json.Decoder(tuple[HistoryEntry, ...]).decode
_decode_limits = msgspec.json.Decoder(tuple[Limit, ...]).decode


def held_in_order(rows: Iterable[tuple[Any, ...]]) -> list[str]:
    """The ids of the jobs that wait for another job of their ordered key."""
    return [row[ID] for row in rows if row[GATE] is not None and row[GATE].startswith("order:")]


def job_record(row: tuple[Any, ...], waits_for: str | None = None) -> JobRecord:
    """Decode a row whose columns are in this order."""
    (
        job_id,
        task,
        queue,
        state,
        priority,
        attempt,
        deliveries,
        reclaims,
        max_deliveries,
        enqueued_at,
        visible_at,
        envelope,
        expires_at,
        started_at,
        finished_at,
        lease_until,
        worker,
        result_codec,
        result,
        failure,
        dead_reason,
        parked_reason,
        parked_at,
        cancel_requested,
        pending,
        workflow,
        history,
        limits,
        gate,
        running,
        revoked_by,
        revoked_at,
        delegated_to,
    ) = row
    return JobRecord(
        id=job_id,
        task=task,
        queue=queue,
        state=STATES[state],
        priority=priority,
        attempt=attempt,
        deliveries=deliveries,
        reclaims=reclaims,
        max_deliveries=max_deliveries,
        enqueued_at=enqueued_at,
        visible_at=visible_at,
        envelope=envelope or b"",
        expires_at=expires_at,
        started_at=started_at,
        finished_at=finished_at,
        lease_until=lease_until,
        worker=worker,
        result=None if result_codec is None else Payload(result_codec, result),
        failure=None if failure is None else _decode_failure(failure),
        dead_reason=dead_reason,
        parked_reason=parked_reason,
        parked_at=parked_at,
        cancel_requested=bool(cancel_requested),
        pending=pending,
        workflow=workflow,
        history=() if history is None else _decode_history(history),
        held=None if running is None else _held(limits, gate, running, waits_for),
        revoked_by=revoked_by,
        revoked_at=revoked_at,
        delegated_to=delegated_to,
    )


def _held(limits: str | None, gate: str, running: int, waits_for: str | None) -> Held | None:
    """``None`` for a job that is held because its workflow is paused."""
    own = () if limits is None else _decode_limits(limits)
    if own and own[0].order_gate == gate:
        return Held(limit=own[0], waits_for=waits_for)
    return next((Held(limit=each, running=running) for each in own if each.gate == gate), None)
