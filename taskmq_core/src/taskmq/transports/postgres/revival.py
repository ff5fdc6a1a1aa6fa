"""Replay dead letters and revive other lost jobs. See `taskmq.transport.revival`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal

from taskmq.errors import SchemaMismatch
from taskmq.jobs.envelope import Sealed

from .bulk import admin_timeout
from .database import Database
from .wire import encode, replacement, texts

__all__ = ["reopen_jobs", "unmet"]

UNMET = "SELECT * FROM taskmq.unmet(%s::text[])"


def unmet(database: Database, job_ids: Sequence[str]) -> list[list[str]] | None:
    """See `taskmq.transport.revival.Reviving.unmet`. ``None`` until the schema is migrated."""
    try:
        rows = database.call(UNMET, (texts(job_ids),), call_timeout=admin_timeout(database))
    except SchemaMismatch:
        return None
    found: dict[str, list[str]] = dict(rows)
    return [found.get(job_id, []) for job_id in job_ids]


def reopen_jobs(
    database: Database,
    function: Literal["replay", "revive"],
    job_ids: Sequence[str],
    envelopes: Mapping[str, Sealed],
    now: float | None,
) -> list[bool]:
    """Replay or revive jobs. Returns whether it applied to each."""
    new: dict[str, dict[str, Any]] = {}
    data = bytearray()
    for job_id, sealed in envelopes.items():
        new[job_id] = {**replacement(sealed), "start": len(data), "length": len(sealed.data)}
        data += sealed.data
    statement = f"SELECT taskmq.{function}(%s::float8, %s::text[], %s::json, %s::bytea)"
    values = (now, texts(job_ids), encode(new).decode(), bytes(data))
    left = set(database.call(statement, values, call_timeout=admin_timeout(database))[0][0])
    answers = []
    for job_id in job_ids:  # a repeated id counts once
        answers.append(job_id in left)
        left.discard(job_id)
    return answers
