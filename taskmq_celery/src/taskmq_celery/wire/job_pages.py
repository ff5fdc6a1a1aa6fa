"""List a store's jobs page by page."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from taskmq import JobState, Transport
from taskmq.records import JobFilter, JobRecord

__all__ = ["MAX_REVOKED", "UNFINISHED", "pages"]

UNFINISHED = (JobState.WAITING, JobState.QUEUED, JobState.RUNNING, JobState.RETRYING)
MAX_REVOKED = 50_000
"""The most revoked ids that are listed."""
PAGE = 1000


def pages(store: Transport, wanted: JobFilter, limit: int | None = None) -> Iterator[JobRecord]:
    """Yield the matching jobs; stop after the page that reaches ``limit``."""
    after, seen = None, 0
    while limit is None or seen < limit:
        page = store.find(replace(wanted, after=after, limit=PAGE))
        yield from page
        if len(page) < PAGE:
            return
        after, seen = page[-1].id, seen + len(page)
