"""The `JobIndex` of a namespace without scripts."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial

from taskmq.base.slices import pages_of
from taskmq.errors import StoreFull
from taskmq.states import JobState
from taskmq.transports.redis.job_index import OVERHEAD, Delete, JobIndex, JobSummary

from . import query
from .records import decode_job, id_of, member_of, sequence_of
from .transaction import Database, Transaction, chunked

__all__ = ["WatchJobIndex"]

READ_AT_ONCE = 100
"""A record includes its result, and the reply to a read counts towards ``maxmemory``."""
DELETED_WHEN_FULL = 50
UNLISTED_AT_ONCE = 200


class WatchJobIndex(JobIndex):
    def __init__(self, database: Database, forget: Callable[[Sequence[str]], int]) -> None:
        super().__init__(database.server, "tx:")
        self._database, self._keys = database, database.keys
        self._forget = forget

    def id_of(self, member: bytes) -> str:
        return id_of(member)

    def jobs(self, ids: Sequence[str]) -> list[JobSummary]:
        found = []
        for page in pages_of(ids, READ_AT_ONCE):
            (records,) = self.read([("MGET", *map(self._keys.job, page))])
            for job_id, data in zip(page, records, strict=True):
                if data is not None:
                    job, size = decode_job(job_id, data), OVERHEAD + len(data)
                    fields = job.state, job.finished_at, job.workflow, job.result_ttl
                    found.append(JobSummary(member_of(job), job_id, *fields, size))
        return found

    def unmet(self, ids: Sequence[str]) -> list[list[str]]:
        return query.unmet(self._database, ids)

    @contextmanager
    def deleting(self) -> Iterator[Delete]:
        unlisted: set[bytes] = set()
        yield partial(self._delete, unlisted)
        with suppress(StoreFull):  # the next pass deletes these jobs first
            for page in pages_of(sorted(unlisted), UNLISTED_AT_ONCE):
                self._list_again(page)

    def _delete(self, unlisted: set[bytes], jobs: Sequence[JobSummary]) -> int:
        ids = [job.id for job in jobs]
        try:
            return self._forget(ids)
        except StoreFull:
            return self._delete_when_full(ids, unlisted)

    def _delete_when_full(self, ids: Sequence[str], unlisted: set[bytes]) -> int:
        """A full server refuses every transaction, and deleting a record outside one could hit a
        new job with the same id. So the room for a transaction comes from the index ``order``,
        which only searches use: the succeeded jobs that are next to be deleted leave it, and are
        added to ``unlisted``.
        """
        deleted = done = examined = 0
        while done < len(ids):
            try:
                deleted += self._forget(ids[done : done + DELETED_WHEN_FULL])
                done += DELETED_WHEN_FULL
            except StoreFull:
                members = self.members("finished", examined, UNLISTED_AT_ONCE)
                if not members:
                    raise
                examined += len(members)
                jobs = self.summaries(members)
                if succeeded := [job.member for job in jobs if job.state is JobState.SUCCEEDED]:
                    self.read([("ZREM", self.key("order"), *succeeded)])
                    unlisted.update(succeeded)
        return deleted

    def _list_again(self, members: Sequence[bytes]) -> None:
        """Put the jobs that still exist back into the index ``order``."""

        def step(transaction: Transaction) -> None:
            entries: list[bytes | str] = []
            for member, score in zip(members, transaction.replies, strict=True):
                if score is not None:
                    entries += str(sequence_of(member)), member
            transaction.writes += chunked("ZADD", self.key("order"), entries)

        self._database.transact(step, [("ZSCORE", self.key("finished"), each) for each in members])
