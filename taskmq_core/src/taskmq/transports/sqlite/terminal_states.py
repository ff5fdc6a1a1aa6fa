"""Fail, revoke or requeue jobs and update their dependents."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from taskmq.jobs.envelope import Sealed
from taskmq.jobs.limits import ordered_limit
from taskmq.records import Failure, Readied
from taskmq.states import TERMINAL, Event
from taskmq.transport import LeaseStatus

from . import dependencies, fair
from .gates import Departure, limits_text, prepare_order, refill
from .rows import (
    DEAD,
    FINISHED,
    RUNNING,
    WAITING,
    Row,
    json_of,
    json_of_numbers,
    replace_envelope,
    save,
)
from .statements import CASCADES, DEPENDENCIES, SETTLE, UPKEEP

__all__ = [
    "LEASE_STATUSES",
    "Place",
    "dead_letter",
    "departures_of",
    "handle_lost_jobs",
    "has_cascade",
    "lose_delivery",
    "places_of",
    "replace",
    "requeue",
    "revocable_members",
    "revoke",
    "revoke_failed_members",
    "write_back",
]

WORKER_LOST = "worker_lost"
BY_WORKFLOW = "workflow"

LEASE_STATUSES = (LeaseStatus.HELD, LeaseStatus.CANCEL_REQUESTED, LeaseStatus.TERMINATE_REQUESTED)
"""The column ``cancel_requested`` is an index into this."""


class Place(NamedTuple):
    """A job's position, phase and lane."""

    seq: int
    phase: int
    limits: str | None
    queue: str
    priority: int


def lose_delivery(row: Row, event: Event, now: float, *, visible_at: float, why: str) -> None:
    """Handle a lost delivery: requeue the job, or dead-letter it."""
    row.reclaims += 1
    if row.cancel_requested:
        row.move(Event.REVOKE, now)
    elif row.on_receipt or row.reclaims >= row.max_deliveries:
        dead_letter(row, WORKER_LOST, now)
    else:
        row.add_history(event, now, why)
        requeue(row, event, now, visible_at)


def dead_letter(row: Row, reason: str, now: float, failure: Failure | None = None) -> None:
    """Dead-letter a job."""
    text = f"{reason}: {failure.type}: {failure.message}" if failure else reason
    row.add_history(Event.DEAD, now, text)
    row.dead_reason = reason
    if failure is not None:
        row.set_failure(failure)
    row.move(Event.DEAD, now)


def requeue(row: Row, event: Event, now: float, visible_at: float) -> None:
    """Return a job to its queue, or revoke it if cancellation was requested."""
    if row.cancel_requested:
        row.move(Event.REVOKE, now)
    else:
        row.visible_at = visible_at
        row.move(event, now)


def replace(connection: sqlite3.Connection, row: Row, sealed: Sealed) -> None:
    """Replace a job's envelope and the columns derived from it."""
    envelope = sealed.envelope
    if (row.queue, row.priority) != (envelope.queue, envelope.priority):
        fair.leave(connection, row.seq)
    row.task, row.queue, row.priority = envelope.task, envelope.queue, envelope.priority
    row.expires_at = envelope.expires_at
    row.on_receipt = envelope.ack == "on_receipt"
    row.max_deliveries = envelope.max_deliveries
    row.keep_result, row.result_ttl = envelope.store_result, envelope.result_ttl
    row.limits = limits_text(envelope.limits)
    if ordered_limit(envelope.limits):
        prepare_order(connection)
    replace_envelope(connection, row.seq, sealed.data)


def departures_of(rows: Iterable[Row]) -> list[Departure]:
    """The gate departures of these jobs, which stop running or will not run."""
    return [Departure(row.limits, row.queue, row.priority) for row in rows if row.limits]


def write_back(connection: sqlite3.Connection, rows: Collection[Row], now: float) -> list[Readied]:
    """Save changed rows, and update the dependents of ended jobs. Returns the readied jobs."""
    save(connection, rows)
    return handle_lost_jobs(connection, [row.id for row in rows if row.state in TERMINAL], now)


def handle_lost_jobs(
    connection: sqlite3.Connection, lost: Sequence[str], now: float
) -> list[Readied]:
    """Update the dependents of unsuccessful jobs, and revoke the rest of fail-fast workflows.

    Returns the jobs that became ready.
    """
    readied = dependencies.pass_failure(connection, lost, now)
    if not lost or not dependencies.any_nodes(connection):
        return readied
    ending = connection.execute(DEPENDENCIES["fail_fast"], (json_of(lost),)).fetchall()
    for workflow, job_id in dict(ending).items():
        size = (workflow, dependencies.MAX_CASCADE)
        if has_cascade(connection) or connection.execute(CASCADES["is_large"], size).fetchone()[0]:
            connection.execute(CASCADES["defer_workflow"], (job_id,))
        else:
            places = _open_places(connection, revocable_members(connection, workflow))
            readied += _revoke_jobs(connection, places, now, False, BY_WORKFLOW)
    return readied


def has_cascade(connection: sqlite3.Connection) -> bool:
    """Whether a failure has left work for `cascades.finish`."""
    return bool(connection.execute(CASCADES["any"]).fetchone()[0])


def revocable_members(connection: sqlite3.Connection, workflow: str) -> list[str]:
    """The jobs that a fail-fast workflow revokes."""
    return [job_id for (job_id,) in connection.execute(DEPENDENCIES["members"], (workflow,))]


def revoke_failed_members(
    connection: sqlite3.Connection, job_ids: Sequence[str], now: float
) -> int:
    """Revoke those of these jobs whose workflow awaits `cascades.finish`. Returns their number."""
    found = connection.execute(CASCADES["failed_members"], (json_of(job_ids),)).fetchall()
    members = [job_id for (job_id,) in found]
    return sum(revoke(connection, members, now, False, BY_WORKFLOW, is_part=True))


def revoke(
    connection: sqlite3.Connection,
    job_ids: Sequence[str],
    now: float,
    terminate: bool,
    by: str,
    *,
    is_part: bool = False,
) -> list[bool]:
    """See `taskmq.transport.JobStore.revoke`. ``is_part``: more ids follow, and none of them may be
    skipped before it is revoked."""
    places = _open_places(connection, job_ids)
    _revoke_jobs(connection, places, now, terminate, by, is_part=is_part)
    return [job_id in places for job_id in job_ids]


def _open_places(connection: sqlite3.Connection, job_ids: Sequence[str]) -> dict[str, Place]:
    places = places_of(connection, job_ids)
    return {id: place for id, place in places.items() if place.phase not in (DEAD, FINISHED)}


def _revoke_jobs(
    connection: sqlite3.Connection,
    open_jobs: Mapping[str, Place],
    now: float,
    terminate: bool,
    by: str,
    *,
    is_part: bool = False,
) -> list[Readied]:
    readied: list[Readied] = []
    running = [place.seq for place in open_jobs.values() if place.phase == RUNNING]
    unstarted = {id: place.seq for id, place in open_jobs.items() if place.phase != RUNNING}
    if running:
        asked = LeaseStatus.TERMINATE_REQUESTED if terminate else LeaseStatus.CANCEL_REQUESTED
        asking = {
            "how": LEASE_STATUSES.index(asked),
            "by": by,
            "now": now,
            "seqs": json_of_numbers(running),
        }
        connection.execute(SETTLE["ask_to_stop"], asking)
    if unstarted:
        seqs = json_of_numbers(unstarted.values())
        connection.execute(SETTLE["revoke"], {"now": now, "by": by, "seqs": seqs})
        fair.refund_turns(connection, seqs)
        update = dependencies.defer_failure if is_part else dependencies.pass_failure
        readied = update(connection, list(unstarted), now)
        departures = [
            Departure(place.limits, place.queue, place.priority)
            for place in open_jobs.values()
            if place.limits and place.phase not in (RUNNING, WAITING)
        ]
        if departures:
            refill(connection, departures, now)
    return readied


def places_of(connection: sqlite3.Connection, job_ids: Sequence[str]) -> dict[str, Place]:
    """The `Place` of each given job that is stored."""
    rows = connection.execute(UPKEEP["positions"], (json_of(job_ids),)).fetchall()
    return {job_id: Place(*place) for job_id, *place in rows}
