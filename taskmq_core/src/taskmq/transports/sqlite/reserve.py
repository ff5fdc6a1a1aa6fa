"""Reserve jobs, after reclaiming expired leases and dropping expired jobs."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

import msgspec

from taskmq.records import Dropped
from taskmq.states import TERMINAL, Event
from taskmq.transport import Exchange, Reservation
from taskmq.transports._weighted_queues import Turns

from . import fair
from .claim import Claim, highest, without_exhausted
from .control import respect_pauses
from .gates import Departure, refill
from .grace import grant_grace
from .rows import WAITING, Row, json_of, json_of_numbers, load
from .statements import RESERVE as SQL
from .statements import SETTLE
from .terminal_states import departures_of, handle_lost_jobs, lose_delivery, write_back

__all__ = [
    "Survey",
    "drop_expired",
    "dropped_of",
    "look",
    "reclaim",
    "reclaim_from",
    "reserve",
    "survey",
]

SWEEP_LIMIT = 5_000
"""The most jobs of each kind and queue that one exchange sweeps: about 50 ms under the write lock.
If more are left, `Exchange.next_due_at` is the current time."""


class Survey(msgspec.Struct):
    """The top priorities and earliest deadlines of some queues."""

    tops: dict[str, int | None]
    """The highest ready priority of each queue."""
    visible_at: float | None
    lease_until: float | None
    expires_at: float | None

    def needs_sweep(self, now: float) -> bool:
        """Whether something has become due."""
        dues = (self.visible_at, self.lease_until, self.expires_at)
        return any(due is not None and due <= now for due in dues)

    @property
    def top(self) -> int | None:
        return highest(self.tops)

    @property
    def next_due_at(self) -> float | None:
        return earliest(self.visible_at, self.lease_until)


def survey(connection: sqlite3.Connection, queues: Iterable[str]) -> Survey:
    """Read the queues' top priorities and deadlines, without changing anything."""
    rows = connection.execute(SQL["survey"], (json_of(queues),)).fetchall()
    tops = {queue: top for queue, top, _, _, _ in rows}
    _, _, visible, leases, expiries = zip(*rows, strict=True) if rows else ((), (), (), (), ())
    return Survey(tops, earliest(*visible), earliest(*leases), earliest(*expiries))


def look(connection: sqlite3.Connection, wanted: Reservation) -> tuple[Survey, int | None]:
    """The `survey` for a reservation, and the highest ready priority that it may take."""
    wanted = respect_pauses(connection, wanted)
    found = survey(connection, wanted.queues)
    return found, highest(without_exhausted(found.tops, wanted.quotas))


def reserve(
    connection: sqlite3.Connection, turns: Turns, wanted: Reservation, now: float
) -> Exchange:
    """Sweep the queues and lease the most urgent jobs. See `taskmq.transport.Reserver.exchange`."""
    dropped: list[Dropped] = []
    wanted = respect_pauses(connection, wanted)
    found = survey(connection, wanted.queues)
    if found.needs_sweep(now):
        if found.lease_until is not None and found.lease_until <= now:
            grant_grace(connection, now)
        dropped = _sweep(connection, wanted.queues, now)
        found = survey(connection, wanted.queues)
    claim = Claim(connection, turns, wanted, now)
    tops = claim.run(found.tops)
    if claim.has_moved_others:
        found = survey(connection, wanted.queues)
    next_due_at = found.next_due_at
    if claim.deliveries:
        next_due_at = earliest(next_due_at, claim.deliveries[0].lease_until)
    return Exchange(
        deliveries=claim.deliveries,
        dropped=dropped,
        next_due_at=now if found.needs_sweep(now) or claim.is_unfinished else next_due_at,
        waiting_priority=highest(tops),
    )


# -- housekeeping --------------------------------------------------------------------------------


def _sweep(connection: sqlite3.Connection, queues: Iterable[str], now: float) -> list[Dropped]:
    """Reclaim, expire and promote due jobs. Returns the jobs that this ended."""
    dropped: list[Dropped] = []
    for queue in queues:
        dropped += dropped_of(reclaim(connection, queue, now, SWEEP_LIMIT))
    dropped += drop_expired(connection, queues, now, SWEEP_LIMIT)
    for queue in queues:
        connection.execute(SQL["promote"], (queue, now, SWEEP_LIMIT))
    return dropped


def reclaim(connection: sqlite3.Connection, queue: str, now: float, limit: int) -> list[Row]:
    """Reclaim jobs whose lease has ended."""
    seqs = connection.execute(SQL["overdue"], (queue, now, limit)).fetchall()
    return _reclaim_jobs(connection, seqs, now, "its lease ended")


def reclaim_from(connection: sqlite3.Connection, worker_id: str, now: float) -> list[Row]:
    """Reclaim all jobs of a worker."""
    seqs = connection.execute(SQL["held_by"], (worker_id,)).fetchall()
    return _reclaim_jobs(connection, seqs, now, "its worker is gone")


def _reclaim_jobs(
    connection: sqlite3.Connection, seqs: list[tuple[int]], now: float, why: str
) -> list[Row]:
    if not seqs:
        return []
    rows = list(load(connection, [seq for (seq,) in seqs]).values())
    for row in rows:
        row.unpark()
        visible_at = now if row.due_at is None else min(now, row.due_at)
        lose_delivery(row, Event.RECLAIM, now, visible_at=visible_at, why=why)
    write_back(connection, rows, now)
    departures = departures_of(rows)
    if departures:
        refill(connection, departures, now)
    return rows


def dropped_of(rows: Iterable[Row]) -> list[Dropped]:
    """The jobs among these that were dead-lettered or revoked."""
    ended = (row for row in rows if row.state in TERMINAL)
    return [Dropped(row.id, row.task, row.queue, row.dead_reason or "revoked") for row in ended]


def drop_expired(
    connection: sqlite3.Connection, queues: Iterable[str], now: float, limit: int
) -> list[Dropped]:
    """Expire up to ``limit`` jobs that did not start in time."""
    dropped: list[Dropped] = []
    departures: list[Departure] = []
    for queue in queues:
        left = limit - len(dropped)
        rows = connection.execute(SQL["expired"], (queue, now, left)).fetchall()
        if rows:
            seqs = json_of_numbers(row[0] for row in rows)
            connection.execute(SETTLE["expire"], {"now": now, "seqs": seqs})
            fair.refund_turns(connection, seqs)
            dropped += [Dropped(row[1], row[2], queue, "expired") for row in rows]
            departures += [
                Departure(limits, queue, priority)
                for _, _, _, limits, priority, phase in rows
                if limits and phase != WAITING
            ]
    if dropped:
        # Update dependents last, so that an expired job that depends on another is not skipped.
        handle_lost_jobs(connection, [each.job_id for each in dropped], now)
    if departures:
        refill(connection, departures, now)
    return dropped


def earliest(*instants: float | None) -> float | None:
    """The first of some instants, if there is any."""
    return min((at for at in instants if at is not None), default=None)
