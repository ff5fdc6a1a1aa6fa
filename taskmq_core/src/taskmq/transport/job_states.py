"""Read jobs without fetching their values."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from taskmq.base.slices import pages_of
from taskmq.records import JobFilter, JobRecord

from . import JobStore

__all__ = ["PAGE", "WITHOUT_VALUES", "all_pages", "states_of"]

PAGE = 1000
"""Jobs read per round trip."""
WITHOUT_VALUES = JobFilter(with_results=False, with_envelopes=False)


def states_of(
    store: JobStore, job_ids: Sequence[str], *, with_envelopes: bool = False
) -> list[JobRecord | None]:
    """`JobStore.get`, but the records may lack their results and envelopes."""
    known: dict[str, JobRecord | None] = {}
    for page in pages_of(list(job_ids), PAGE):
        wanted = JobFilter(
            ids=tuple(page), limit=len(page), with_results=False, with_envelopes=with_envelopes
        )
        known.update((job.id, job) for job in store.find(wanted))
        # Only `get` knows an id that stands for another job, or for a message at a broker.
        if others := [job_id for job_id in page if job_id not in known]:
            known.update(zip(others, store.get(others), strict=True))
    return [known[job_id] for job_id in job_ids]


def all_pages(store: JobStore, wanted: JobFilter) -> Iterator[JobRecord]:
    """All jobs that match, in store order, read page by page."""
    wanted = replace(wanted, limit=PAGE)
    while True:
        page = store.find(wanted)
        yield from page
        if len(page) < PAGE:
            return
        wanted = replace(wanted, after=page[-1].id)
