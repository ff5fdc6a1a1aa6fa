"""The `JobIndex` of a namespace without scripts."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from taskmq.errors import StoreFull
from taskmq.states import JobState
from taskmq.support.slices import pages_of
from taskmq.transports.redis.job_index import OVERHEAD, JobIndex, JobSummary
from taskmq.transports.redis.server import Server

from .keys import Keys
from .records import decode_job, id_of

__all__ = ["WatchJobIndex"]

READ_AT_ONCE = 100
"""A record includes its result, and the reply to a read counts towards ``maxmemory``."""
DELETED_WHEN_FULL = 50
UNLISTED_AT_ONCE = 200


class WatchJobIndex(JobIndex):
    def __init__(self, server: Server, forget: Callable[[Sequence[str]], int]) -> None:
        super().__init__(server, "tx:")
        self._keys = Keys(server.prefix)
        self._forget = forget

    def summaries(self, members: Sequence[bytes]) -> list[JobSummary]:
        found = []
        for page in pages_of(members, READ_AT_ONCE):
            (records,) = self.read([("MGET", *(self._keys.job(id_of(each)) for each in page))])
            for member, data in zip(page, records, strict=True):
                if data is not None:
                    job, size = decode_job(id_of(member), data), OVERHEAD + len(data)
                    found.append(
                        JobSummary(member, job.id, job.state, job.finished_at, job.workflow, size)
                    )
        return found

    def delete(self, jobs: Sequence[JobSummary]) -> int:
        try:
            return self._forget([job.id for job in jobs])
        except StoreFull:
            return self._delete_when_full([job.id for job in jobs])

    def _delete_when_full(self, ids: Sequence[str]) -> int:
        """A full server refuses every transaction, and deleting a record outside one could hit a
        new job with the same id. So the room for a transaction comes from the index ``order``:
        the succeeded jobs that are next to be deleted leave it early. Only searches use it.
        """
        deleted = done = unlisted = 0
        while done < len(ids):
            try:
                deleted += self._forget(ids[done : done + DELETED_WHEN_FULL])
                done += DELETED_WHEN_FULL
            except StoreFull:
                members = self.members("finished", unlisted, UNLISTED_AT_ONCE)
                if not members:
                    raise
                unlisted += len(members)
                jobs = self.summaries(members)
                if succeeded := [job.member for job in jobs if job.state is JobState.SUCCEEDED]:
                    self.read([("ZREM", self.key("order"), *succeeded)])
        return deleted
