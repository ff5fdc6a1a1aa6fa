"""Read-only queries for jobs, queues and pauses."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Any

import msgspec

from taskmq.base.slices import pages_of
from taskmq.records import JobFilter, JobRecord, PausedQueue, PausedWorkflow, QueueStats
from taskmq.states import JobState
from taskmq.transport import Delivery, LeaseStatus

from .server import Server
from .wire import Arguments, decode_stored, records_of

__all__ = ["check", "find", "get", "paused", "paused_workflows", "stats", "unmet"]

_decode_stats = msgspec.msgpack.Decoder(list[list[Any]]).decode
_decode_unmet = msgspec.msgpack.Decoder(list[list[str]]).decode
_decode_pause = msgspec.msgpack.Decoder(tuple[str, float, str]).decode


def get(server: Server, job_ids: Sequence[str]) -> list[JobRecord | None]:
    """See `taskmq.transport.JobStore.get`."""
    return records_of(server.run("get", {"ids": list(job_ids)}))


def unmet(server: Server, job_ids: Sequence[str]) -> list[list[str]]:
    """See `taskmq.transport.revival.Reviving.unmet`."""
    replies = (server.run("unmet", {"ids": page}) for page in pages_of(job_ids, SEARCH_BATCH))
    return [ids for reply in replies for ids in _decode_unmet(reply)]


def check(server: Server, deliveries: Sequence[Delivery]) -> list[LeaseStatus]:
    """See `taskmq.transport.Reserver.check`."""
    found = server.ask("HMGET", "jobs", *[delivery.job_id for delivery in deliveries])
    return [_status(*each) for each in zip(deliveries, found, strict=True)]


def _status(delivery: Delivery, data: bytes | None) -> LeaseStatus:
    job = None if data is None else decode_stored(data)
    if job is None or job.state != JobState.RUNNING or job.token != delivery.token:
        return LeaseStatus.LOST
    if job.terminate_requested:
        return LeaseStatus.TERMINATE_REQUESTED
    return LeaseStatus.CANCEL_REQUESTED if job.cancel_requested else LeaseStatus.HELD


# -- find ----------------------------------------------------------------------------------------


LANES = {
    JobState.WAITING: ("waiting",),
    JobState.QUEUED: ("ready", "delayed", "held"),
    JobState.RETRYING: ("ready", "delayed", "held"),
    JobState.RUNNING: ("leased",),
    JobState.FAILED: ("dead",),
}
"""The per-queue indexes of each state. Jobs in other states are in ``finished``."""
MAX_CANDIDATES = 5000
SEARCH_BATCH = 1000


def find(server: Server, wanted: JobFilter) -> list[JobRecord]:
    """See `taskmq.transport.JobStore.find`.

    A search runs in several scripts, since each blocks the server. It is not a snapshot: each job
    is seen as it is when the search reaches it.
    """
    arguments = _arguments(wanted)
    if wanted.ids:
        return _records(_search(server, arguments))
    if wanted.workflow is not None:
        return _records(_search(server, {**arguments, "lane": f"workflow:{wanted.workflow}"}))
    if wanted.dead:
        names = [wanted.queue] if wanted.queue is not None else queue_names(server)
        found: list[Placed] = []
        for name in names:
            found += _search(server, {**arguments, "lane": f"dead:{name}"})
        return _records(sorted(found, key=itemgetter(0))[: wanted.limit])
    ids = look_up(server, wanted)
    if ids is None:
        return _records(_search(server, arguments))
    return _records(search_among(server, arguments, ids))


Placed = tuple[int, JobRecord]
"""A job's position in the store order, and its record."""


def _records(found: Sequence[Placed]) -> list[JobRecord]:
    return [record for _, record in found]


def queue_names(server: Server) -> list[str]:
    return [name.decode() for name in server.ask("SMEMBERS", "queues")]


def look_up(server: Server, wanted: JobFilter) -> list[str] | None:
    """The candidate ids in store order, if the state indexes have few; otherwise ``None``."""
    if wanted.parked:
        lanes, shared = ["leased"], ["forsaken"]
    elif wanted.states:
        known = [LANES.get(state, ()) for state in wanted.states]
        lanes = list(dict.fromkeys(lane for each in known for lane in each))
        shared = [] if all(known) else ["finished"]
    else:
        return None
    return ids_in(server, wanted.queue, lanes, shared)


def ids_in(
    server: Server, queue: str | None, lanes: Sequence[str], shared: Sequence[str] = ()
) -> list[str] | None:
    """The ids in some indexes, in store order; ``None`` if there are many. See ``lookup.lua``."""
    arguments: Arguments = {"lanes": lanes, "shared": shared, "most": MAX_CANDIDATES}
    if queue is not None:
        arguments["queue"] = queue
    found = server.run("lookup", arguments)
    return None if found is None else [job_id.decode() for job_id in found]


def search_among(server: Server, arguments: Arguments, ids: Sequence[str]) -> list[Placed]:
    found: list[Placed] = []
    for start in range(0, len(ids), SEARCH_BATCH):
        left = arguments["limit"] - len(found)
        if left < 1:
            break
        part = ids[start : start + SEARCH_BATCH]
        found += _search(server, {**arguments, "ids": part, "limit": left})
    return found


def _arguments(wanted: JobFilter) -> Arguments:
    conditions: Arguments = {
        name: getattr(wanted, name)
        for name in ("queue", "task", "key", "workflow", "stopping", "revoked", "dead", "parked")
        if getattr(wanted, name) is not None
    }
    if wanted.states:
        conditions["states"] = {state.value: True for state in wanted.states}
    arguments: Arguments = {"wanted": conditions, "limit": wanted.limit}
    if not (wanted.with_results and wanted.with_envelopes):
        without = {"results": not wanted.with_results, "envelopes": not wanted.with_envelopes}
        arguments["without"] = without
    if wanted.ids:
        arguments["ids"] = list(wanted.ids)
    if wanted.after is not None:
        arguments["behind"] = wanted.after
    return arguments


def _search(server: Server, arguments: Arguments) -> list[Placed]:
    """The matching records, each with its position in the store order."""
    found: list[Placed] = []
    place: int | None = 0
    while place is not None:
        step = {**arguments, "after": place, "limit": arguments["limit"] - len(found)}
        columns, place = server.run("find", step)
        found += placed(columns)
    return found


def placed(columns: Any) -> list[Placed]:
    places = [decode_stored(data).seq for data in columns[1]]
    records = [record for record in records_of(columns) if record is not None]
    return list(zip(places, records, strict=True))


# -- queues --------------------------------------------------------------------------------------


def stats(server: Server, queues: Sequence[str] | None, now: float | None) -> list[QueueStats]:
    """See `taskmq.transport.JobStore.stats`. All counts come from one snapshot."""
    arguments: Arguments = {"now": now}
    if queues is not None:
        arguments["queues"] = sorted(set(queues))
    every = [_stats(*each) for each in _decode_stats(server.run("stats", arguments))]
    every.sort(key=lambda each: each.queue)
    return [each for each in every if queues is not None or each != QueueStats(queue=each.queue)]


def _stats(
    queue: str,
    ready: int,
    delayed: int,
    running: int,
    waiting: int,
    parked: int,
    suspended: int,
    held: int,
    dead: int,
    by_priority: list[tuple[int, int]],
    oldest: float | None = None,
) -> QueueStats:
    return QueueStats(
        queue=queue,
        ready=ready,
        delayed=delayed,
        running=running,
        waiting=waiting,
        parked=parked,
        suspended=suspended,
        held=held,
        dead=dead,
        oldest_ready_at=None if oldest is None else float(oldest),
        ready_by_priority={int(priority): count for priority, count in by_priority},
    )


def paused(server: Server) -> list[PausedQueue]:
    """See `taskmq.transport.QueueControl.paused`."""
    return [
        PausedQueue(queue=name, by=by, paused_at=paused_at, reason=reason)
        for name, (by, paused_at, reason) in _pauses(server, "paused")
    ]


def paused_workflows(server: Server) -> list[PausedWorkflow]:
    """See `taskmq.transport.WorkflowControl.paused_workflows`."""
    return [
        PausedWorkflow(workflow=name, by=by, paused_at=paused_at, reason=reason)
        for name, (by, paused_at, reason) in _pauses(server, "paused_workflows")
    ]


def _pauses(server: Server, key: str) -> Iterator[tuple[str, tuple[str, float, str]]]:
    for name, data in sorted(server.ask_pairs(key)):
        yield name.decode(), _decode_pause(data)
