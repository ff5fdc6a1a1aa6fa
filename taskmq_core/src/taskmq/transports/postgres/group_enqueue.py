"""Store the jobs of several callers in one transaction, unless one of them has to wait."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued
from taskmq.transports._shared_fields import all_plain

from .database import Database
from .enqueue import plain_answers, plain_statement
from .wire import is_plain

__all__ = ["enqueue_group"]

BRIEFLY = " FROM set_config('lock_timeout', '50ms', true)"
"""An application's open transaction may hold a job's id, and must delay only that job."""


def enqueue_group(
    database: Database, sealed: Sequence[Sealed], now: float | None
) -> Sequence[Enqueued | None]:
    """``None`` for each job if their callers have to store them one by one."""
    answers = None
    if all_plain(sealed, is_plain):
        query, values = plain_statement(sealed, now)
        if (rows := database.try_call(query + BRIEFLY, values)) is not None:
            answers = plain_answers(sealed, rows)
    return answers or [None] * len(sealed)
