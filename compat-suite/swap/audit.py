"""Compare the tasks that were sent with the tasks that ran."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from .ledger import Event

# Celery converts an ETA to a monotonic timer, which can fire slightly early.
ETA_TOLERANCE = 0.25


@dataclass(frozen=True)
class Audit:
    counts: dict[str, int]
    faults: dict[str, set[str]]
    """Task keys by kind of fault."""

    @property
    def passed(self) -> bool:
        return self.counts["tasks"] > 0 and not any(self.faults.values())


def audit(events: Iterable[Event], queues_by_host: Mapping[str, Collection[str]]) -> Audit:
    by_kind: dict[str, list[Event]] = defaultdict(list)
    for event in events:
        by_kind[event.kind].append(event)
    sent = {event.key: event for event in by_kind["sent"]}
    runs = [event for event in by_kind["finished"] if event.key in sent]
    attempts = by_kind["retried"] + by_kind["held"] + by_kind["finished"]

    finished = {event.key for event in runs}
    unfinished = sent.keys() - finished
    under_way = {event.order for event in by_kind["queued"] + by_kind["retried"] + runs}
    stuck = {key for key in unfinished if sent[key].order in under_way}
    foreign = {event.key for event in by_kind["foreign"]}

    def is_misrouted(event: Event) -> bool:
        if event.key in sent:
            return sent[event.key].queue not in queues_by_host[event.host]
        return event.key in foreign

    values = runs + by_kind["result"]
    return Audit(
        counts={
            "tasks": len(sent),
            "on shim": len({event.key for event in runs if event.implementation == "shim"}),
            "killed": len(by_kind["held"]),
            "duplicates": len(runs) - len(finished),
        },
        faults={
            "lost": unfinished - stuck,
            "stuck": stuck,
            "misrouted": {event.key for event in attempts if is_misrouted(event)},
            "early": {run.key for run in runs if run.at < sent[run.key].due_at - ETA_TOLERANCE},
            "bad result": {event.key for event in values if event.value != sent[event.key].value},
        },
    )
