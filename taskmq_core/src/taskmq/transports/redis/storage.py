"""Estimate what takes a namespace's memory, without scanning the server's keys."""

from __future__ import annotations

from statistics import fmean

from taskmq.errors import StoreFull, TransportError, TransportUnavailable
from taskmq.states import TERMINAL, JobState
from taskmq.transport.storage import OTHER_KEYS, Fullness, StoragePart, StorageUsage

from .job_index import JobIndex, JobSummary
from .memory_info import MemoryInfo
from .retention import finished_size
from .server import Server

__all__ = ["storage_usage"]

NEARLY_FULL, FULL = 0.9, 0.98
"""Shares of ``maxmemory``. A server that refuses writes is often just below its limit."""
KEY_BYTES = 300
"""The usual size of an idempotency key or a unique key, with its index entry."""
HASHES = {
    "dedup keys and leases": "leases",
    "workflow plans": "documents:workflow.nodes",
    "progress reports": "documents:progress",
    "job logs": "documents:job_log",
    "history": "documents:history",
}


def storage_usage(index: JobIndex) -> StorageUsage:
    """Raises `TransportError`."""
    server = index.server
    finished = StoragePart("finished jobs", *finished_size(index))
    keys = index.count("key_ends")
    parts = [
        finished,
        *_unfinished_and_dead(index, finished.entries or 0),
        StoragePart("idempotency and unique keys", keys, keys * KEY_BYTES),
        *(_hash(server, name, key) for name, key in HASHES.items()),
    ]
    memory = server.memory()
    own = sum(part.size or 0 for part in parts)
    if memory is not None:
        parts.append(StoragePart(OTHER_KEYS, size=max(0, memory.used - own)))
    return StorageUsage(
        fullness=_fullness(server, memory, own),
        used=None if memory is None else memory.used,
        free=max(0, memory.limit - memory.used) if memory and memory.limit else None,
        finished_jobs=finished.entries or 0,
        parts=tuple(parts),
    )


def _unfinished_and_dead(index: JobIndex, finished: int) -> list[StoragePart]:
    (queues,) = index.read([("SMEMBERS", index.key("queues"))])
    names = [f"dead:{queue.decode()}" for queue in queues]
    counts = index.read([("ZCARD", index.key(name)) for name in names])
    dead, total = sum(counts), index.count("order")
    sample = index.sample("order", total)
    largest = index.sample(names[counts.index(max(counts))], max(counts)) if dead else []
    unfinished = [job for job in sample if job.state not in TERMINAL]
    return [
        _jobs("unfinished jobs", max(0, total - finished - dead), unfinished),
        _jobs("dead letters", dead, [job for job in largest if job.state is JobState.FAILED]),
    ]


def _jobs(name: str, count: int, sample: list[JobSummary]) -> StoragePart:
    size = round(count * fmean(job.size for job in sample)) if sample else None
    return StoragePart(name, count, size)


def _hash(server: Server, name: str, key: str) -> StoragePart:
    count = server.ask("HLEN", key)
    try:
        size = server.call("MEMORY", "USAGE", server.name(key), "SAMPLES", "50") if count else 0
    except TransportUnavailable:
        raise
    except TransportError:  # some hosts forbid the command
        size = None
    return StoragePart(name, count, size)


def _fullness(server: Server, memory: MemoryInfo | None, own: int) -> Fullness:
    try:
        server.ask("SET", "none", "", "XX")  # writes nothing, since the key never exists
    except StoreFull:
        return "full"
    except TransportError:  # a replica, or a user who may only read
        pass
    if memory is None:
        return "unknown"
    used = own if memory.evicts else memory.used  # a cache is meant to stay at its limit
    share = 0.0 if memory.limit is None else used / memory.limit
    if share >= FULL:
        return "full"
    return "nearly_full" if share >= NEARLY_FULL else "ok"
