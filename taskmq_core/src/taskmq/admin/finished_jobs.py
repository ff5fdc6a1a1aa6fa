"""Delete finished jobs before their ``result_ttl`` ends."""

from __future__ import annotations

import functools
from collections.abc import Iterator

from msgspec.structs import replace

from taskmq.records import JobFilter, JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport
from taskmq.transport.job_states import WITHOUT_VALUES
from taskmq.transport.storage import DISPOSABLE, UNFINISHED_OR_DEAD

__all__ = ["purge_finished"]

PAGE = 500


def purge_finished(
    store: Transport,
    before: float,
    states: tuple[JobState, ...] = DISPOSABLE,
    queue: str | None = None,
) -> int:
    """Delete the jobs that reached one of these states by ``before``, and return their number.

    A job stays while its workflow has an unfinished job or a dead letter. Each page is one call to
    the store, so others work in between. Raises `TransportError`.
    """

    @functools.cache
    def is_active(workflow: str) -> bool:
        return bool(store.find(JobFilter(workflow=workflow, states=UNFINISHED_OR_DEAD, limit=1)))

    deleted = 0
    for page in _pages(store, replace(WITHOUT_VALUES, states=states, queue=queue)):
        old = [job for job in page if (job.finished_at or 0.0) <= before]
        if ids := [job.id for job in old if job.workflow is None or not is_active(job.workflow)]:
            deleted += store.forget(ids)
    return deleted


def _pages(store: Transport, wanted: JobFilter) -> Iterator[list[JobRecord]]:
    """Each page is yielded after the next was read, so the caller may delete its jobs."""
    wanted = replace(wanted, limit=PAGE)
    page = store.find(wanted)
    while len(page) == PAGE:
        following = store.find(replace(wanted, after=page[-1].id))
        has_lost_place = not following and store.get([page[-1].id]) == [None]
        yield page
        page = store.find(wanted) if has_lost_place else following
    yield page
