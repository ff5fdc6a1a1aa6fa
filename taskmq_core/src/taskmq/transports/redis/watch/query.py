"""Read jobs and queue depths, without a lock."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

from taskmq.base.slices import pages_of
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.states import JobState
from taskmq.transport.scans import WINDOW, JobScan, ScanPage, page_of
from taskmq.transports.memory import dependencies
from taskmq.transports.memory.maintenance import matches

from .deadlines import first_of, indexes_of
from .edges import edges_of
from .records import StoredJob, decode_job, id_of, scored, sequence_of
from .transaction import Command, Database, chunked

__all__ = ["find", "get", "scan", "stats", "unmet"]

PAGE = 500
MAX_SORTED = 5000
"""The most members of indexes that are not in the store's order that a search sorts itself."""
MAX_DUE = 5000
KINDS = {
    JobState.QUEUED: ("ready", "delayed"),
    JobState.RETRYING: ("ready", "delayed"),
    JobState.RUNNING: ("leased",),
    JobState.WAITING: ("waiting",),
    JobState.FAILED: ("dead",),
}
"""The indexes of a queue that hold the jobs in a state."""


def get(database: Database, ids: Sequence[str]) -> list[StoredJob | None]:
    replies = database.read(chunked("MGET", None, list(map(database.keys.job, ids))))
    found = zip(ids, (data for reply in replies for data in reply), strict=True)
    return [None if data is None else decode_job(job_id, data) for job_id, data in found]


def unmet(database: Database, ids: Sequence[str]) -> list[list[str]]:
    """See `taskmq.transport.revival.Reviving.unmet`."""
    answers = []
    for page in pages_of(ids, PAGE):
        jobs = get(database, page)
        wide = [job for job in jobs if job is not None and job.has_edge_table]
        reads: list[Command] = [("HGETALL", database.keys.edges(job.id)) for job in wide]
        for job, reply in zip(wide, database.read(reads) if wide else (), strict=True):
            job.edges = edges_of(reply)
        answers += [dependencies.unmet(job) for job in jobs]
    return answers


def find(database: Database, wanted: JobFilter) -> list[JobRecord]:
    """See `taskmq.transport.JobStore.find`."""
    start = 0
    if wanted.after is not None:
        (last,) = get(database, [wanted.after])
        if last is None:
            return []
        start = last.sequence
    jobs: Iterable[StoredJob]
    if wanted.ids:
        known = (job for job in get(database, list(set(wanted.ids))) if job is not None)
        jobs = sorted((job for job in known if job.sequence > start), key=lambda job: job.sequence)
    else:
        jobs = _load(database, _members(database, wanted, start, reverse=False))
    return [job.record() for job in islice((j for j in jobs if matches(j, wanted)), wanted.limit)]


def scan(database: Database, wanted: JobScan) -> ScanPage:
    """See `taskmq.transport.scans`."""
    narrowed = JobFilter(states=wanted.states, queue=wanted.queue, parked=wanted.status == "parked")
    members = _members(database, narrowed, wanted.before, reverse=True)
    found: list[tuple[int, JobRecord]] = []
    for examined, job in enumerate(_load(database, members), 1):
        if wanted.matches(record := job.record()):
            found.append((job.sequence, record))
        if len(found) > wanted.limit or examined >= WINDOW:
            return page_of(found, wanted.limit, job.sequence)
    return page_of(found, wanted.limit, None)


def _load(database: Database, members: Iterator[bytes]) -> Iterator[StoredJob]:
    while page := list(islice(members, PAGE)):
        yield from filter(None, get(database, list(map(id_of, page))))


def _members(
    database: Database, wanted: JobFilter, start: int | None, *, reverse: bool
) -> Iterator[bytes]:
    """The candidates beyond the sequence number ``start``, from the narrowest indexes."""
    indexes = _indexes(database, wanted)
    if not all(name.startswith(("order", "workflow:", "dead:", "revoked")) for name in indexes):
        keys = list(map(database.keys.index, indexes))
        if sum(database.read([("ZCARD", key) for key in keys])) <= MAX_SORTED:
            reads = [("ZRANGE", key, "0", "-1") for key in keys]
            every = {each for part in database.snapshot(reads) for each in part}
            sign = -1 if reverse else 1
            beyond = (m for m in every if start is None or (sequence_of(m) - start) * sign > 0)
            return iter(sorted(beyond, reverse=reverse))
        indexes = ["order"]
    pages = (_pages(database, index, start, reverse) for index in indexes)
    return iter(heapq.merge(*pages, reverse=reverse))


def _indexes(database: Database, wanted: JobFilter) -> list[str]:
    if wanted.workflow is not None:
        return [f"workflow:{wanted.workflow}"]
    if wanted.revoked or wanted.stopping:
        return ["revoked"]
    states = (JobState.FAILED,) if wanted.dead else wanted.states
    if not wanted.parked and not (states and all(state in KINDS for state in states)):
        return ["order"]
    queues = _queue_names(database) if wanted.queue is None else [wanted.queue]
    if wanted.parked:
        return ["park_ends", *indexes_of(queues, "leased")]
    return indexes_of(queues, *{kind for state in states for kind in KINDS[state]})


def _pages(database: Database, index: str, start: int | None, reverse: bool) -> Iterator[bytes]:
    command, end = ("ZREVRANGEBYSCORE", "-inf") if reverse else ("ZRANGEBYSCORE", "+inf")
    key = database.keys.index(index)
    while True:
        bound = f"({start}" if start is not None else "+inf" if reverse else "-inf"
        (page,) = database.read([(command, key, bound, end, "LIMIT", "0", str(PAGE))])
        yield from page
        if len(page) < PAGE:
            return
        start = sequence_of(page[-1])


def _queue_names(database: Database) -> list[str]:
    return [name.decode() for name in database.read([("SMEMBERS", database.keys.queues)])[0]]


def stats(database: Database, queues: Sequence[str] | None) -> list[QueueStats]:
    """See `taskmq.transport.JobStore.stats`. The depths of all queues are one snapshot."""
    names = sorted(set(_queue_names(database) if queues is None else queues))
    if not names:
        return []
    keys, now = database.keys, repr(database.now())
    levels = _priorities(database, names)
    reads: list[Command] = []
    for queue in names:
        lanes = indexes_of([queue], "ready", "delayed", "leased", "waiting", "dead")
        ready, delayed = keys.index(lanes[0]), keys.index(lanes[1])
        reads += [("ZCARD", keys.index(lane)) for lane in lanes]
        for part in indexes_of([queue], "parked", "suspended"):
            reads.append(("ZCOUNT", keys.index(part), f"({now}", "+inf"))
        reads.append(first_of(keys, f"ready_since:{queue}"))
        reads.append(("ZRANGEBYSCORE", delayed, "-inf", now, "LIMIT", "0", str(MAX_DUE)))
        reads += [("ZCOUNT", ready, str(-level), str(-level)) for level in levels[queue]]
    replies = iter(database.snapshot(reads))
    every = []
    for queue in names:
        size, later, running, waiting, dead, parked, suspended, oldest, due = islice(replies, 9)
        counts = Counter({level: next(replies) for level in levels[queue]})
        due_jobs = list(_load(database, iter(due)))
        counts.update(job.priority for job in due_jobs)
        since = [at for at, _ in scored(oldest)] + [job.visible_at for job in due_jobs]
        every.append(
            QueueStats(
                queue=queue,
                ready=size + len(due),
                delayed=later - len(due),
                running=running,
                waiting=waiting,
                parked=parked,
                suspended=suspended,
                dead=dead,
                oldest_ready_at=min(since, default=None),
                ready_by_priority=dict(+counts),
            )
        )
    return [each for each in every if queues is not None or each != QueueStats(queue=each.queue)]


def _priorities(database: Database, queues: Sequence[str]) -> dict[str, list[int]]:
    """The priorities that have ready jobs: one round trip per priority, for all queues."""
    levels: dict[str, list[int]] = {queue: [] for queue in queues}
    bounds = dict.fromkeys(queues, "-inf")
    while bounds:
        first = ("+inf", "WITHSCORES", "LIMIT", "0", "1")
        heads = database.read(
            [
                ("ZRANGEBYSCORE", database.keys.index(f"ready:{queue}"), bound, *first)
                for queue, bound in bounds.items()
            ]
        )
        found = {q: int(scored(head)[0][0]) for q, head in zip(bounds, heads, strict=True) if head}
        for queue, score in found.items():
            levels[queue].append(-score)
        bounds = {queue: f"({score}" for queue, score in found.items()}
    return levels
