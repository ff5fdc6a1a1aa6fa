"""Reuse task ids: `replace` and `retry` pass a task's id on to another job."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from celery._bridge.engine import engine_for, translated
from taskmq.states import TERMINAL
from taskmq_celery.graph.pauses import through_pauses

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["free_ids"]


def free_ids(app: Celery, ids: Iterable[str]) -> frozenset[str]:
    """Delete the finished jobs that have these ids, and return the ids of the unfinished ones."""
    wanted = list(ids)
    if not wanted:
        return frozenset()
    with translated():
        store = engine_for(app).transport
        found = [
            record
            for record in through_pauses(app.conf, lambda: store.get(wanted))
            if record is not None
        ]
        done = [record.id for record in found if record.state in TERMINAL]
        if done:
            store.forget(done)
            store.bury(done)
    return frozenset(record.id for record in found if record.state not in TERMINAL)
