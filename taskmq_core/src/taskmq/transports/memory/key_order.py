"""The order of the jobs of ordered keys. `taskmq.transport` has the rules."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

from taskmq.jobs.limits import Limit, ordered_limit
from taskmq.states import TERMINAL, JobState

from .job import Job
from .ordered import Ordered

__all__ = ["KeyOrder"]

Stage = Literal["started", "submitted", "child"]


class KeyOrder:
    """Indexes ordered jobs by gate, stage and position."""

    def __init__(self) -> None:
        self.changed: dict[str, None] = {}
        """The gates whose first job may have to be released."""
        self.positions: dict[str, int] = {}
        self._entries: dict[str, tuple[str, Stage]] = {}
        self._stages: dict[tuple[str, Stage], Ordered[float]] = {}
        self._reversed: dict[str, Ordered[tuple[float, float]]] = {}  # by gate, the last job first

    def update(self, job: Job) -> None:
        """Index a job that is new or has changed."""
        position = self.positions.get(job.id, job.sequence)
        self.remove(job.id)
        if (limit := ordered_limit(job.limits)) is None:
            return
        self.positions[job.id] = position
        if (stage := _stage(job, limit)) is not None:
            entry = self._entries[job.id] = limit.order_gate, stage
            self._stages.setdefault(entry, Ordered()).put(job.id, position)
            place = float(stage == "started"), -float(position)
            self._reversed.setdefault(limit.order_gate, Ordered()).put(job.id, place)
            self.changed[limit.order_gate] = None

    def remove(self, job_id: str) -> None:
        self.positions.pop(job_id, None)
        if (entry := self._entries.pop(job_id, None)) is not None:
            self._stages[entry].discard(job_id)
            if not self._stages[entry]:
                del self._stages[entry]
            self._reversed[entry[0]].discard(job_id)
            if not self._reversed[entry[0]]:
                del self._reversed[entry[0]]
            self.changed[entry[0]] = None

    def first(self, gate: str, jobs: Mapping[str, Job]) -> str | None:
        """The id of the only job that the gate admits."""
        if (started := self._earliest(gate, "started")) is not None:
            return started
        submitted, child = self._earliest(gate, "submitted"), self._earliest(gate, "child")
        if submitted is None or child is None:
            return submitted or child
        is_earlier = self.positions[child] < self.positions[submitted]
        return child if is_earlier or jobs[submitted].state is JobState.WAITING else submitted

    def last(self, limit: Limit) -> str | None:
        """The id of the job that an ordered key runs last."""
        found = self._reversed.get(limit.order_gate)
        return None if found is None else found.peek()

    def blocking_gate(self, job: Job, jobs: Mapping[str, Job]) -> str | None:
        """The order gate of a job that is not the first of its key."""
        limit = ordered_limit(job.limits)
        if limit is None or self.first(limit.order_gate, jobs) == job.id:
            return None
        return limit.order_gate

    def _earliest(self, gate: str, stage: Stage) -> str | None:
        found = self._stages.get((gate, stage))
        return None if found is None else found.peek()


def _stage(job: Job, limit: Limit) -> Stage | None:
    if job.state in TERMINAL and not (limit.hold and job.state is JobState.FAILED):
        return None
    if job.deliveries > 0:
        return "started"
    if limit.child:
        return None if job.state is JobState.WAITING else "child"
    return "submitted"
