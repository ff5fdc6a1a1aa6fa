"""List the differences between two snapshots of an app."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Any

from .snapshots import Fields, Snapshot

__all__ = ["FIELDS", "Difference", "compare"]

FIELDS = (
    "ack",
    "queue",
    "rate_limit",
    "retry",
    "retry.jitter",
    "runs",
    "soft_time_limit",
    "time_limit",
)
"""The fields that can be left out of a comparison."""
SHOWN_RUNS = 3


@dataclass(frozen=True)
class Difference:
    """One field of a task or schedule. The field ``exists`` means it was added or removed."""

    kind: str
    name: str
    field: str
    before: Any
    after: Any


def compare(before: Snapshot, after: Snapshot, ignored: Collection[str] = ()) -> list[Difference]:
    """The differences, tasks first, ordered by name. Where a plain app has replaced a converted
    one, they include the config."""
    found = [
        *_differences("task", before.tasks, after.tasks),
        *_differences("schedule", before.schedules, after.schedules),
    ]
    if before.is_converted and after.config and not after.is_converted:
        found += _differences("app", {"config": before.config}, {"config": after.config})
    return [
        each
        for each in found
        if each.field not in ignored and each.field.partition(".")[0] not in ignored
    ]


def _differences(
    kind: str, before: dict[str, Fields], after: dict[str, Fields]
) -> Iterator[Difference]:
    for name in sorted({*before, *after}):
        if name not in before or name not in after:
            yield Difference(kind, name, "exists", name in before, name in after)
            continue
        for field, old in sorted(before[name].items()):
            new = after[name].get(field)
            if old != new:
                values = _first_different_runs(old, new) if field == "runs" else (old, new)
                yield Difference(kind, name, field, *values)


def _first_different_runs(old: Any, new: Any) -> tuple[Any, Any]:
    start = 0
    if isinstance(old, list) and isinstance(new, list):
        while old[start : start + 1] == new[start : start + 1]:
            start += 1

    def shown(runs: Any) -> Any:
        return runs[start : start + SHOWN_RUNS] if isinstance(runs, list) else runs

    return shown(old), shown(new)
