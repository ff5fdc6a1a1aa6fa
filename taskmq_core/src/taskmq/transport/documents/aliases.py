"""Aliases: the ids of calls that were matched with another job after their caller got an id.

That happens to calls in the spool, and to calls that are stored after a commit. An alias is a
document that names the job. It is deleted after that job.
"""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed
from taskmq.jobs.ids import new_id
from taskmq.transport import Enqueued, Transport

__all__ = ["KIND", "jobs_of", "prune", "save"]

KIND = "alias"
PAGE = 1000


def save(store: Transport, calls: Sequence[Sealed], answers: Sequence[Enqueued]) -> None:
    """Store an alias for each call whose answer is another job. Raises `TransportError`."""
    changes = [
        _change(call.envelope.id, answer.job_id.encode(), None)
        for call, answer in zip(calls, answers, strict=True)
        if answer.job_id != call.envelope.id
    ]
    if changes:
        store.write(changes)


def jobs_of(store: Transport, ids: Sequence[str]) -> dict[str, str]:
    """The job of each id that is an alias."""
    found = store.documents(KIND, ids) if ids else []
    return {each.name: each.data.decode() for each in found}


def prune(store: Transport) -> None:
    """Delete the aliases of jobs that are gone."""
    found = store.documents(KIND)
    for start in range(0, len(found), PAGE):
        page = found[start : start + PAGE]
        ids = list({each.data.decode() for each in page})
        gone = {job_id for job_id, job in zip(ids, store.get(ids), strict=True) if job is None}
        stale = [each for each in page if each.data.decode() in gone]
        if stale:
            store.write([_change(each.name, None, each.revision) for each in stale])


def _change(name: str, data: bytes | None, expected: str | None) -> DocumentChange:
    return DocumentChange(kind=KIND, name=name, data=data, revision=new_id(), expected=expected)
