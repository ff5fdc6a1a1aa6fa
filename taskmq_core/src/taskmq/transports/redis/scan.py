"""Search jobs newest first. See `taskmq.transport.scans`."""

from __future__ import annotations

from operator import itemgetter

import msgspec

from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.transport.scans import WINDOW, JobScan, ScanPage, page_of

from .query import Placed, ids_in, look_up, placed, queue_names, search_among
from .server import Server
from .wire import Arguments

__all__ = ["scan"]

SCAN_STEP = 2000
"""Jobs that one call of ``scan.lua`` examines."""
NO_RESULTS = {"without": {"results": True}}


def scan(server: Server, wanted: JobScan) -> ScanPage:
    if wanted.state is JobState.RUNNING:
        ids = look_up(server, JobFilter(states=(wanted.state,), queue=wanted.queue))
        if ids is not None:
            leased = search_among(server, {**NO_RESULTS, "wanted": {}, "limit": len(ids)}, ids)
            older = [each for each in leased if wanted.before is None or each[0] < wanted.before]
            matches = [each for each in reversed(older) if wanted.matches(each[1])]
            return page_of(matches, wanted.limit, None)
    if wanted.status is not None and (ids := _candidates(server, wanted)) is not None:
        return _scan_among(server, wanted, ids[::-1])
    lanes = ["order"]
    if wanted.state is JobState.FAILED:
        lanes = [f"dead:{name}" for name in queue_names(server) if wanted.queue in (None, name)]
    parts = [_scan_lane(server, wanted, lane) for lane in lanes]
    floor = max((place for _, place in parts if place is not None), default=None)
    found = [each for part, _ in parts for each in part if floor is None or each[0] >= floor]
    return page_of(sorted(found, key=itemgetter(0), reverse=True), wanted.limit, floor)


def _candidates(server: Server, wanted: JobScan) -> list[str] | None:
    """The ids in the indexes of a status, oldest first, if there are few. The index of delayed jobs
    also has those that have just become ready, and those that an earlier version suspended."""
    own = [str(wanted.status)]
    ids = None
    if wanted.status in ("ready", "suspended"):
        ids = ids_in(server, wanted.queue, [*own, "delayed"])
    if ids is None and wanted.status == "ready" and _has_due_jobs(server, wanted):
        return None
    return ids_in(server, wanted.queue, own) if ids is None else ids


def _has_due_jobs(server: Server, wanted: JobScan) -> bool:
    queues = queue_names(server) if wanted.queue is None else [wanted.queue]
    return any(server.ask("ZCOUNT", f"delayed:{name}", "-inf", repr(wanted.now)) for name in queues)


def _scan_among(server: Server, wanted: JobScan, ids: list[str]) -> ScanPage:
    found: list[Placed] = []
    for start in range(0, len(ids), SCAN_STEP):
        step = _step(wanted, len(found), wanted.before)
        found += placed(server.run("scan", {**step, "ids": ids[start : start + SCAN_STEP]})[0])
        if len(found) > wanted.limit:
            break
    return page_of(found, wanted.limit, None)


def _step(wanted: JobScan, found: int, before: int | None) -> Arguments:
    """The arguments of ``scan.lua``, after ``found`` matches."""
    fields = msgspec.to_builtins(wanted)
    conditions = {name: value for name, value in fields.items() if value is not None}
    step: Arguments = {**NO_RESULTS, "wanted": conditions, "limit": wanted.limit + 1 - found}
    return step if before is None else {**step, "before": before}


def _scan_lane(server: Server, wanted: JobScan, lane: str) -> tuple[list[Placed], int | None]:
    """The matches in one window of a sorted set, and the position to continue from."""
    found: list[Placed] = []
    place = wanted.before
    for _ in range(WINDOW // SCAN_STEP):
        columns, place = server.run("scan", {**_step(wanted, len(found), place), "lane": lane})
        found += placed(columns)
        if place is None or len(found) > wanted.limit:
            break
    return found, place
