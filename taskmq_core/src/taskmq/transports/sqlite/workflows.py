"""Settlements that spawn jobs or delegate."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Sequence

from taskmq.jobs.envelope import Sealed
from taskmq.records import Readied

from . import dependencies
from .dependency_links import UNMET
from .enqueue import enqueue
from .rows import json_of
from .statements import DEPENDENCIES as SQL
from .statements import ENQUEUE

__all__ = ["delegate", "spawn"]


def spawn(
    connection: sqlite3.Connection, job_id: str, batch: Sequence[Sealed], now: float
) -> list[Readied]:
    """Store spawned jobs, and make the spawner's dependents wait for them too.

    If a dependent has delegated to the spawner, that dependent's own dependents wait instead.
    Returns the jobs that became ready.
    """
    enqueue(connection, batch, now)
    spawned = [sealed.envelope.id for sealed in batch]
    waiting: Counter[int] = Counter()
    spawners = [job_id]
    while spawners:
        values = {"id": spawners.pop(), "spawned": json_of(spawned)}
        spawners += [found for (found,) in connection.execute(SQL["delegators"], values)]
        waiting.update(child for (child,) in connection.execute(SQL["join"], values).fetchall())
    if not waiting:
        return []
    more = [{"seq": seq, "count": count} for seq, count in waiting.items()]
    connection.executemany(SQL["count_up"], more)
    return dependencies.update_dependents(connection, spawned, now)


def delegate(
    connection: sqlite3.Connection, seq: int, batch: Sequence[Sealed], to: str, now: float
) -> list[Readied]:
    """Store jobs, and make a WAITING job depend on one of them. Returns the readied jobs."""
    enqueue(connection, batch, now)
    dependencies.delete_inputs(connection, [seq])
    connection.execute(SQL["delegate"], (seq,))
    connection.execute(SQL["insert_delegate"], {"seq": seq, "to": to})
    connection.execute(ENQUEUE["insert_edge"], (to, seq, UNMET))
    return dependencies.update_dependents(connection, [to], now)
