"""Read the state and size of many jobs with plain commands, which a full server still answers."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

from taskmq.states import JobState

from . import query
from .server import Server
from .wire import decode_stored

__all__ = ["Command", "Delete", "JobIndex", "JobSummary", "ScriptedJobIndex"]

Command = tuple[bytes | str, ...]

OVERHEAD = 330
"""Bytes that a job takes besides its data: its id, and its entries in hashes and sorted sets."""


class JobSummary(NamedTuple):
    member: bytes
    """Its name in the sorted sets."""
    id: str
    state: JobState
    finished_at: float | None
    workflow: str | None
    result_ttl: float
    size: int


Delete = Callable[[Sequence[JobSummary]], int]
"""Deletes finished jobs, on a full server too. Returns their number."""


class JobIndex(ABC):
    """The sorted sets of one of the two modes. Raises `TransportError`."""

    def __init__(self, server: Server, prefix: str) -> None:
        self.server = server
        self._prefix = server.name(prefix)

    def key(self, name: str) -> str:
        return self._prefix + name

    def read(self, commands: Sequence[Command]) -> list[Any]:
        """Send commands that are safe to repeat in one round trip."""
        return self.server.session(lambda each: each.pipeline(commands)) if commands else []

    @abstractmethod
    def id_of(self, member: bytes) -> str: ...

    @abstractmethod
    def jobs(self, ids: Sequence[str]) -> list[JobSummary]:
        """Those of these jobs that still exist. A ``size`` is only that of the record."""

    @abstractmethod
    def unmet(self, ids: Sequence[str]) -> list[list[str]]:
        """See `taskmq.transport.revival.Reviving.unmet`."""

    def summaries(self, members: Sequence[bytes]) -> list[JobSummary]:
        """The jobs of these members that still exist, with their whole size."""
        return self.jobs([self.id_of(member) for member in members])

    @abstractmethod
    def deleting(self) -> AbstractContextManager[Delete]:
        """One pass of deletions."""

    def count(self, name: str) -> int:
        return int(self.read([("ZCARD", self.key(name))])[0])

    def members(self, name: str, start: int, count: int) -> list[bytes]:
        return list(self.read([("ZRANGE", self.key(name), str(start), str(start + count - 1))])[0])

    def sample(self, name: str, total: int, count: int = 50) -> list[JobSummary]:
        """Evenly spaced jobs of a sorted set that has ``total`` members."""
        ranks = {str(step * (total - 1) // (count - 1)) for step in range(count if total else 0)}
        found = self.read([("ZRANGE", self.key(name), rank, rank) for rank in ranks])
        return self.summaries([member for members in found for member in members])


class ScriptedJobIndex(JobIndex):
    """The index of a namespace that uses Lua."""

    def __init__(self, server: Server, forget: Callable[[Sequence[str]], int]) -> None:
        super().__init__(server, "")
        self._forget = forget

    def id_of(self, member: bytes) -> str:
        return member.decode()

    def jobs(self, ids: Sequence[str]) -> list[JobSummary]:
        (found,) = self.read([("HMGET", self.key("jobs"), *ids)]) if ids else [()]
        pairs = zip(ids, found, strict=True)
        stored = [(job_id, decode_stored(data), len(data)) for job_id, data in pairs if data]
        return [
            JobSummary(
                job_id.encode(),
                job_id,
                JobState(job.state),
                job.finished_at,
                job.workflow,
                job.result_ttl,
                OVERHEAD + size,
            )
            for job_id, job, size in stored
        ]

    def summaries(self, members: Sequence[bytes]) -> list[JobSummary]:
        jobs, hashes = super().summaries(members), (self.key("envelopes"), self.key("results"))
        lengths = self.read([("HSTRLEN", key, job.member) for job in jobs for key in hashes])
        sizes = zip(jobs, lengths[::2], lengths[1::2], strict=True)
        return [job._replace(size=job.size + envelope + result) for job, envelope, result in sizes]

    def unmet(self, ids: Sequence[str]) -> list[list[str]]:
        return query.unmet(self.server, ids)

    def deleting(self) -> AbstractContextManager[Delete]:
        return nullcontext(lambda jobs: self._forget([job.id for job in jobs]))
