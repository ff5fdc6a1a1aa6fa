"""Move waiting jobs to other queues. Without a stored function, it needs no migration."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.jobs.envelope import Sealed
from taskmq.transports._files import load_blocks

from .database import Database
from .wire import encode, replacement

__all__ = ["reroute"]

SQL = load_blocks(__package__, "sql/reroute.sql")


def reroute(database: Database, sealed: Sequence[Sealed]) -> None:
    """See `taskmq.transport.Rerouting`."""
    jobs = [{**replacement(each), "id": each.envelope.id, "envelope": each.data} for each in sealed]
    database.call(SQL["reroute"], [encode(jobs).decode()])
