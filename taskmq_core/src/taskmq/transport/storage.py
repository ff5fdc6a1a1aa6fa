"""What takes the space in a store, how close it is to refusing jobs, and which jobs may go."""

from __future__ import annotations

from typing import Literal, Protocol, runtime_checkable

import msgspec

from taskmq.states import JobState

__all__ = [
    "DISPOSABLE",
    "OTHER_KEYS",
    "RECHECK_AFTER",
    "UNFINISHED_OR_DEAD",
    "Fullness",
    "ReportsStorage",
    "StoragePart",
    "StorageUsage",
    "storage_usage_of",
]

DISPOSABLE = (JobState.SUCCEEDED, JobState.EXPIRED)
"""The finished jobs that may be deleted early. A replay needs the skipped jobs, and a revoked job
can be what stops a Celery message."""
UNFINISHED_OR_DEAD = (
    JobState.WAITING,
    JobState.QUEUED,
    JobState.RETRYING,
    JobState.RUNNING,
    JobState.FAILED,
)
"""While a workflow has such a job, none of its jobs is deleted."""
RECHECK_AFTER = 3600.0
"""A job that is kept for a replay or its workflow is examined again after its ``result_ttl``, or
after this many seconds if that is longer."""

OTHER_KEYS = "other keys and overhead"
"""The name of the part of a Redis server that is not the store's."""

Fullness = Literal["ok", "nearly_full", "full", "unknown"]


class StoragePart(msgspec.Struct, frozen=True):
    """A table, or a kind of entry. Either figure may be an estimate, or unknown."""

    name: str
    entries: int | None = None
    size: int | None = None
    """In bytes."""


class StorageUsage(msgspec.Struct, frozen=True, kw_only=True):
    """One reading of a store's size. Sizes are in bytes."""

    fullness: Fullness = "unknown"
    used: int | None = None
    free: int | None = None
    """What the disk or the memory limit has left."""
    finished_jobs: int = 0
    """Jobs that are kept until their ``result_ttl`` ends. Dead letters are not counted."""
    parts: tuple[StoragePart, ...] = ()


@runtime_checkable
class ReportsStorage(Protocol):
    """A transport that can measure its store."""

    def storage_usage(self) -> StorageUsage | None:
        """The current usage, or ``None`` if the store cannot tell. It works on a full store."""


def storage_usage_of(transport: object) -> StorageUsage | None:
    """`ReportsStorage.storage_usage`, or ``None``."""
    return transport.storage_usage() if isinstance(transport, ReportsStorage) else None
