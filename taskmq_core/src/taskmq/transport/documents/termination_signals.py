"""The signal that a terminated job gets, if its caller has named another one than SIGTERM."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from signal import SIGTERM
from typing import TYPE_CHECKING

from taskmq.errors import TransportError
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.states import TERMINAL

if TYPE_CHECKING:
    from taskmq.transport import Transport

__all__ = ["read", "write"]

KIND = "termination_signal"


def write(store: Transport, job_ids: Sequence[str], signum: int) -> None:
    """Set the signal of these jobs, and delete the signals of finished jobs."""
    stored = {each.name: each.revision for each in store.documents(KIND)}
    jobs = zip(stored, store.get(list(stored)) if stored else (), strict=True)
    wanted: dict[str, bytes | None] = {
        name: None for name, job in jobs if job is None or job.state in TERMINAL
    }
    wanted |= dict.fromkeys(job_ids, None if signum == SIGTERM else b"%d" % signum)
    changes = [
        DocumentChange(
            kind=KIND, name=name, data=data, revision=new_id(), expected=stored.get(name)
        )
        for name, data in wanted.items()
        if data or name in stored
    ]
    if changes:
        store.write(changes)


def read(store: Transport, job_id: str) -> int:
    """SIGTERM if no other signal is stored, or the store is unavailable."""
    with suppress(TransportError):
        for document in store.documents(KIND, [job_id]):
            return int(document.data)
    return SIGTERM
