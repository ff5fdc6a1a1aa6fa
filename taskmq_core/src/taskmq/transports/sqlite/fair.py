"""Fair scheduling state of the SQLite transport."""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable

from taskmq.jobs.envelope import Envelope
from taskmq.transports._fair import FairScheduler, Line, Turn

from .rows import json_of_numbers
from .statements import FAIR as SQL

__all__ = ["any_lines", "enter", "leave", "refund_turns", "renew", "serve"]


class SqliteFairState:
    """A `taskmq.transports._fair.FairState`."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._execute = connection.execute

    def present(self, line: Line) -> int | None:
        row = self._execute(SQL["present"], line).fetchone()
        return None if row is None else int(row[0])

    def set_present(self, line: Line, rank: int) -> None:
        self._execute(SQL["set_present"], (*line, rank))

    def served(self, line: Line, key: str) -> int:
        row = self._execute(SQL["served"], (*line, key)).fetchone()
        return 0 if row is None else int(row[0])

    def set_served(self, line: Line, key: str, end: int) -> None:
        self._execute(SQL["set_served"], (*line, key, end))

    def last(self, line: Line, key: str) -> Turn | None:
        row = self._execute(SQL["last"], (*line, key)).fetchone()
        return None if row is None else Turn(*row)


def any_lines(connection: sqlite3.Connection) -> bool:
    """Whether any line has turns."""
    return connection.execute(SQL["any_lines"]).fetchone() is not None


def enter(connection: sqlite3.Connection, batch: Iterable[tuple[int, Envelope]]) -> None:
    """Assign turns to new jobs, given with their ``seq``."""
    fair_scheduler = FairScheduler(SqliteFairState(connection))
    entered = []
    for seq, envelope in batch:
        line = Line(envelope.queue, envelope.priority)
        turn = fair_scheduler.enter(line, envelope.fair)
        if turn is not None:
            entered.append((seq, *line, *turn))
    connection.executemany(SQL["enter"], entered)
    connection.executemany(SQL["set_rank"], [(row[3], row[0]) for row in entered])


def renew(connection: sqlite3.Connection, seq: int) -> None:
    """Give a job that has a turn the next one of its key."""
    row = connection.execute(SQL["turns"], (json_of_numbers([seq]),)).fetchone()
    if row is None:
        return
    line = Line(*row[:2])
    turn = FairScheduler(SqliteFairState(connection)).renew(line, Turn(*row[2:]))
    if turn is not None:
        connection.execute(SQL["leave"], (seq,))
        connection.execute(SQL["enter"], (seq, *line, *turn))
        connection.execute(SQL["set_rank"], (turn.rank, seq))


def refund_turns(connection: sqlite3.Connection, seqs: str) -> None:
    """Do not charge the keys of jobs that never ran. ``seqs`` is a JSON list."""
    connection.execute(SQL["refund_turns"], (seqs,))


def leave(connection: sqlite3.Connection, seq: int) -> None:
    """Delete the turn of a job that moves to another line."""
    connection.execute(SQL["leave"], (seq,))
    connection.execute(SQL["set_rank"], (0, seq))


def serve(connection: sqlite3.Connection, seqs: Iterable[int]) -> None:
    """Charge the turns of jobs that were just reserved."""
    taken: defaultdict[Line, list[Turn]] = defaultdict(list)
    rows = connection.execute(SQL["turns"], (json_of_numbers(seqs),)).fetchall()
    for queue, priority, rank, key, length in rows:
        taken[Line(queue, priority)].append(Turn(rank, key, length))
    fair_scheduler = FairScheduler(SqliteFairState(connection))
    for line, turns in taken.items():
        fair_scheduler.serve(line, turns)
