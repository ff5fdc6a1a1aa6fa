"""Search jobs newest first. See `taskmq.model.scans`."""

from __future__ import annotations

from operator import itemgetter

import msgspec

from taskmq.model.scans import WINDOW, JobScan, ScanPage, page_of
from taskmq.records import JobFilter
from taskmq.states import JobState

from .query import Placed, look_up, placed, queue_names, search_among
from .server import Server
from .wire import Arguments

__all__ = ["scan"]

SCAN_STEP = 2000
"""Jobs that one call of ``scan.lua`` examines."""


def scan(server: Server, wanted: JobScan) -> ScanPage:
    if wanted.state is JobState.RUNNING:
        ids = look_up(server, JobFilter(states=(wanted.state,), queue=wanted.queue))
        if ids is not None:
            leased = search_among(server, {"wanted": {}, "limit": len(ids)}, ids)
            older = [each for each in leased if wanted.before is None or each[0] < wanted.before]
            matches = [each for each in reversed(older) if wanted.matches(each[1])]
            return page_of(matches, wanted.limit, None)
    lanes = ["order"]
    if wanted.state is JobState.FAILED:
        lanes = [f"dead:{name}" for name in queue_names(server) if wanted.queue in (None, name)]
    parts = [_scan_lane(server, wanted, lane) for lane in lanes]
    floor = max((place for _, place in parts if place is not None), default=None)
    found = [each for part, _ in parts for each in part if floor is None or each[0] >= floor]
    return page_of(sorted(found, key=itemgetter(0), reverse=True), wanted.limit, floor)


def _scan_lane(server: Server, wanted: JobScan, lane: str) -> tuple[list[Placed], int | None]:
    """The matches in one window of a sorted set, and the position to continue from."""
    fields = msgspec.to_builtins(wanted)
    conditions = {name: value for name, value in fields.items() if value is not None}
    found: list[Placed] = []
    place = wanted.before
    for _ in range(WINDOW // SCAN_STEP):
        step: Arguments = {"wanted": conditions, "lane": lane}
        step["limit"] = wanted.limit + 1 - len(found)
        if place is not None:
            step["before"] = place
        columns, place = server.run("scan", step)
        found += placed(columns)
        if place is None or len(found) > wanted.limit:
            break
    return found, place
