"""Background maintenance, and the delete, purge, reroute and unpark operations."""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence

from taskmq.jobs.envelope import Envelope, Sealed
from taskmq.records import WORKER_MEMORY, MaintenanceReport
from taskmq.transport.repeated_calls import may_reuse_id

from . import dependencies, keys, query, retention
from .gates import Departure, refill
from .grace import grant_grace
from .reserve import drop_expired, dropped_of, reclaim
from .rows import FINISHED, RUNNING, WAITING, Row, json_of, json_of_numbers, load, save
from .statements import CONTROL, FAIR, REGISTRY, SETTLE
from .statements import UPKEEP as SQL
from .terminal_states import dead_letter, departures_of, places_of, replace, write_back

__all__ = [
    "any_parked",
    "delete",
    "free_id",
    "has_ended_leases_or_rates",
    "is_due",
    "is_mostly_unused",
    "maintain",
    "purge",
    "queued",
    "reroute",
    "retire_jobs",
    "retire_leases_and_rates",
    "shrink",
    "unpark",
]

SHRINK_PAGES = 1000
"""The pages that one maintenance run returns to the file system: 2 MB."""


def is_due(connection: sqlite3.Connection, now: float) -> bool:
    """Whether any maintenance is due. It only reads, so an idle store is never written to."""

    def instants(statement: str, *values: object) -> list[float]:
        rows = connection.execute(SQL[statement], values).fetchall()
        return [at for (at,) in rows if at is not None]

    every = instants("next_park_deadline") + instants("next_key")
    for phase in (RUNNING, FINISHED):
        for queue in _queues_in(connection, phase):
            every += instants("next_timed", phase, queue)
    for queue in _expiring_queues(connection):
        every += instants("next_expiry", queue)
    if any(at <= now for at in every) or has_ended_leases_or_rates(connection, now):
        return True
    if connection.execute(FAIR["any_idle_line"]).fetchone()[0]:
        return True
    if connection.execute(CONTROL["any_idle_pause"]).fetchone()[0]:
        return True
    return bool(
        connection.execute(REGISTRY["any_stale_worker"], (now - WORKER_MEMORY,)).fetchone()[0]
    )


def maintain(
    connection: sqlite3.Connection, now: float, limit: int
) -> tuple[MaintenanceReport, bool]:
    """See `taskmq.transport.Transport.maintain`. Also returns whether `retire_jobs` has more."""
    grant_grace(connection, now)
    reclaimed: list[Row] = []
    for queue in _queues_in(connection, RUNNING):
        reclaimed += reclaim(connection, queue, now, limit - len(reclaimed))
    expired = drop_expired(connection, _expiring_queues(connection), now, limit)
    parked_too_long = _dead_letter_parked(connection, now, limit)
    retire_leases_and_rates(connection, now, limit)
    connection.execute(FAIR["advance_idle_lines"])
    connection.execute(FAIR["prune_served"])
    connection.execute(CONTROL["delete_idle_pauses"])
    keys.prepare(connection)
    purged, has_more = retire_jobs(connection, now, limit)
    report = MaintenanceReport(
        reclaimed=len(reclaimed),
        expired=len(expired),
        dead=len(parked_too_long) + sum(row.dead_reason is not None for row in reclaimed),
        purged=purged,
        keys_purged=keys.retire(connection, now, limit),
        workers_forgotten=connection.execute(
            REGISTRY["delete_stale_workers"], (now - WORKER_MEMORY,)
        ).rowcount,
        dropped=(*dropped_of(reclaimed), *expired, *dropped_of(parked_too_long)),
    )
    return report, has_more


def has_ended_leases_or_rates(connection: sqlite3.Connection, now: float) -> bool:
    """Whether `retire_leases_and_rates` would delete anything."""
    statements = SQL["next_rate"], REGISTRY["next_lease_end"]
    ends = [connection.execute(statement).fetchone()[0] for statement in statements]
    return any(end is not None and end <= now for end in ends)


def retire_leases_and_rates(connection: sqlite3.Connection, now: float, limit: int) -> bool:
    """Delete up to ``limit`` ended leases and recovered rates. Returns whether more are left."""
    connection.execute(SQL["retire_rates"], (now, limit))
    connection.execute(REGISTRY["retire_leases"], (now, limit))
    return has_ended_leases_or_rates(connection, now)


def retire_jobs(connection: sqlite3.Connection, now: float, limit: int) -> tuple[int, bool]:
    """`retention.retire` for all queues."""
    return retention.retire(connection, _queues_in(connection, FINISHED), now, limit)


def _dead_letter_parked(connection: sqlite3.Connection, now: float, limit: int) -> list[Row]:
    seqs = [seq for (seq,) in connection.execute(SQL["parked_too_long"], (now, limit)).fetchall()]
    rows = list(load(connection, seqs).values())
    departures = departures_of(rows)
    for row in rows:
        dead_letter(row, row.parked_reason or "parked", now)
    write_back(connection, rows, now)
    if departures:
        refill(connection, departures, now)
    return rows


def is_mostly_unused(connection: sqlite3.Connection) -> bool:
    """Whether enough of the file is unused to make shrinking it worthwhile."""
    (pages,) = connection.execute("PRAGMA page_count").fetchone()
    (unused,) = connection.execute("PRAGMA freelist_count").fetchone()
    return bool(unused > SHRINK_PAGES and unused > pages // 2)


def shrink(connection: sqlite3.Connection) -> None:
    """Give some unused space back to the file system."""
    for _ in range(SHRINK_PAGES):
        # One page per call: the statement returns no rows, so sqlite3 steps it only once.
        connection.execute("PRAGMA incremental_vacuum(1)")


def _queues_in(connection: sqlite3.Connection, phase: int) -> list[str]:
    rows = connection.execute(SQL["timed_queues"], {"phase": phase}).fetchall()
    return [name for (name,) in rows]


def _expiring_queues(connection: sqlite3.Connection) -> list[str]:
    return [name for (name,) in connection.execute(SQL["expiring_queues"]).fetchall()]


# -- administrative operations -------------------------------------------------------------------


def delete(connection: sqlite3.Connection, job_ids: Sequence[str], phase: int, now: float) -> int:
    """Delete the given jobs that are in this phase. Returns their number."""
    places = places_of(connection, job_ids)
    seqs = {job_id: place.seq for job_id, place in places.items() if place.phase == phase}
    if seqs:
        dependencies.pass_failure(connection, list(seqs), now)  # a revived job may wait for one
        keys.prepare(connection)
        connection.execute(SETTLE["delete"], (json_of_numbers(seqs.values()),))
    return len(seqs)


def free_id(connection: sqlite3.Connection, call: Envelope, now: float) -> bool:
    """Delete the revoked job that has the call's id, if the call may replace it."""
    (job,) = query.get(connection, [call.id])
    return bool(job and may_reuse_id(job, call) and delete(connection, [call.id], FINISHED, now))


def queued(connection: sqlite3.Connection, queue: str) -> list[int]:
    """The positions of a queue's held, ready and delayed jobs."""
    return [seq for (seq,) in connection.execute(SQL["queued"], {"queue": queue})]


def purge(connection: sqlite3.Connection, queue: str, seqs: Sequence[int], now: float) -> int:
    """Delete those of these jobs that are still queued. See `taskmq.transport.JobStore.purge`."""
    found = connection.execute(SQL["still_queued"], (json_of_numbers(seqs), queue)).fetchall()
    positions = json_of_numbers(seq for seq, *_ in found)
    connection.execute(SQL["free_keys"], (positions,))
    dependencies.pass_failure(connection, [job_id for _, job_id, *_ in found], now)
    connection.execute(SETTLE["delete"], (positions,))
    # A job that was submitted since the purge began may be held behind one of these.
    departures = [Departure(limits, queue, priority) for *_, limits, priority in found if limits]
    refill(connection, departures, now)
    return len(found)


def reroute(connection: sqlite3.Connection, sealed: Sequence[Sealed]) -> None:
    """See `taskmq.transport.Rerouting`."""
    envelopes = {each.envelope.id: each for each in sealed}
    places = places_of(connection, list(envelopes))
    rows = load(connection, [place.seq for place in places.values() if place.phase == WAITING])
    for row in rows.values():
        replace(connection, row, envelopes[row.id])
    save(connection, rows.values())


def any_parked(connection: sqlite3.Connection) -> bool:
    """Whether any job is parked."""
    return bool(connection.execute(SQL["any_parked"]).fetchone()[0])


def unpark(connection: sqlite3.Connection, tasks: Sequence[str], now: float) -> int:
    """See `taskmq.transport.WorkerRegistry.unpark`."""
    return connection.execute(SQL["unpark"], {"now": now, "tasks": json_of(tasks)}).rowcount
