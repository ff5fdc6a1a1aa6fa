"""Read the state and size of many jobs with plain commands, which a full server still answers."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Any, NamedTuple

from taskmq.model.storage import UNFINISHED_OR_DEAD
from taskmq.states import JobState

from .server import Server
from .wire import decode_stored

__all__ = ["Command", "Delete", "JobIndex", "JobSummary", "ScriptedJobIndex"]

Command = tuple[bytes | str, ...]

OVERHEAD = 330
"""Bytes that a job takes besides its data: its id, and its entries in hashes and sorted sets."""
MIN_PAGE, MAX_PAGE = 10, 2000


class JobSummary(NamedTuple):
    member: bytes
    """Its name in the sorted sets."""
    id: str
    state: JobState
    finished_at: float | None
    workflow: str | None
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
    def summaries(self, members: Sequence[bytes]) -> list[JobSummary]:
        """The jobs of these members that still exist."""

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

    def active_workflows(self, workflows: Collection[str]) -> set[str]:
        """Those that have an unfinished job or a dead letter. Their newest jobs are read first."""
        active, pending, start = set[str](), list(workflows), 0
        while pending:
            size = max(MIN_PAGE, min(start, MAX_PAGE // len(pending)))
            ranks = str(start), str(start + size - 1)
            pages = self.read([("ZREVRANGE", self.key(f"workflow:{w}"), *ranks) for w in pending])
            jobs = self.summaries([member for page in pages for member in page])
            needed = (job for job in jobs if job.state in UNFINISHED_OR_DEAD)
            active.update(job.workflow for job in needed if job.workflow)
            longer = (name for name, page in zip(pending, pages, strict=True) if len(page) == size)
            pending, start = [name for name in longer if name not in active], start + size
        return active


class ScriptedJobIndex(JobIndex):
    """The index of a namespace that uses Lua."""

    def __init__(self, server: Server) -> None:
        super().__init__(server, "")

    def summaries(self, members: Sequence[bytes]) -> list[JobSummary]:
        if not members:
            return []
        (found,) = self.read([("HMGET", self.key("jobs"), *members)])
        pairs = zip(members, found, strict=True)
        jobs = [(member, decode_stored(data), len(data)) for member, data in pairs if data]
        hashes = self.key("envelopes"), self.key("results")
        lengths = self.read([("HSTRLEN", key, member) for member, _, _ in jobs for key in hashes])
        sizes = [sum(pair) for pair in zip(lengths[::2], lengths[1::2], strict=True)]
        return [
            JobSummary(
                member,
                member.decode(),
                JobState(job.state),
                job.finished_at,
                job.workflow,
                OVERHEAD + record_size + data_size,
            )
            for (member, job, record_size), data_size in zip(jobs, sizes, strict=True)
        ]

    def deleting(self) -> AbstractContextManager[Delete]:
        return nullcontext(self._delete)

    def _delete(self, jobs: Sequence[JobSummary]) -> int:
        return int(self.server.run("delete", {"ids": [job.id for job in jobs], "dead": False}))
