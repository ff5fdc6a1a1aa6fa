"""The Jobs page's state filters in groups, with the counts that the sampler has already read."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from taskmq.transport import keeps_jobs

from .context import Context, Fields

__all__ = ["Tab", "state_tabs"]

BLOCKED = ("WAITING", "HELD", "PARKED", "SUSPENDED")
GROUPS = {
    "Pending": ("QUEUED", "READY", "DELAYED", "RETRYING"),
    "Active": ("RUNNING",),
    "Finished": ("SUCCEEDED", "FAILED", "REVOKED", "EXPIRED", "SKIPPED"),
    "Blocked": BLOCKED,  # last, so that no other tab moves when these come and go
}
UNCOUNTED_FILTERS = ("task", "argument", "since", "until")


@dataclass(frozen=True)
class Tab:
    """``count`` is ``None`` if it would take a search."""

    state: str
    count: int | None
    is_selected: bool


def state_tabs(context: Context, fields: Fields) -> dict[str, list[Tab]]:
    """The tabs by group. A blocked state has one only while it has jobs, or is selected."""
    selected = fields.text("state").upper().replace("DEAD", "FAILED")
    if keeps_jobs(context.app.transport):
        counts = _counts(context, fields.text("queue"))
        hidden = {"QUEUED", *(state for state in BLOCKED if not counts[state])}
    else:
        counts, hidden = {}, {"SKIPPED", *BLOCKED}
    if any(fields.text(name).strip() for name in UNCOUNTED_FILTERS):
        counts = {}
    hidden.discard(selected)
    groups = {
        name: [
            Tab(each, counts.get(each), each == selected) for each in states if each not in hidden
        ]
        for name, states in GROUPS.items()
    }
    return {name: tabs for name, tabs in groups.items() if tabs}


def _counts(context: Context, queue: str) -> dict[str, int]:
    totals, snapshot = Counter[str](), context.sampler.snapshot()
    selected = [each for each in snapshot.queues if queue in ("", each.queue)]
    for each in selected:
        totals.update(each.counts())
    counts = {state: totals[state.lower()] for state in ("READY", "DELAYED", *BLOCKED)}
    if context.sampler.monitor is None:  # else these lists also have jobs that only events know
        running = context.sampler.fleet(snapshot).totals(selected)["running"]
        counts |= {"RUNNING": running or 0, "FAILED": totals["dead"]}
    return counts
