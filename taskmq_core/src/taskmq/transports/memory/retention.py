"""Decide which finished jobs may be deleted. See "Retention" in `taskmq.transport`."""

from __future__ import annotations

import functools
import math

from taskmq.states import JobState
from taskmq.transport.storage import RECHECK_AFTER

from .dependencies import unmet
from .job import Job
from .store import Store

__all__ = ["past_retention"]


def past_retention(store: Store, now: float, limit: int) -> list[Job]:
    """Up to ``limit`` jobs whose retention has ended. Other due jobs get a later time."""

    @functools.cache
    def end_of(workflow: str) -> float:
        return max(_end(store.jobs[job_id]) for job_id in store.workflows[workflow])

    past: list[Job] = []
    verdicts: dict[str, bool] = {}
    while due := store.finished.due(now, limit - len(past)):
        for job in map(store.jobs.__getitem__, due):
            end = _end(job) if job.workflow is None else end_of(job.workflow)
            if end == math.inf or _awaits_replay(store, job, verdicts):
                store.finished.put(job.id, now + max(job.result_ttl, RECHECK_AFTER))
            elif end + job.result_ttl > now:
                store.finished.put(job.id, end + job.result_ttl)
            else:
                past.append(job)
    return past


def _end(job: Job) -> float:
    return math.inf if job.finished_at is None or job.state is JobState.FAILED else job.finished_at


def _awaits_replay(store: Store, job: Job, verdicts: dict[str, bool]) -> bool:
    """Whether a job was skipped because of a dead letter. ``verdicts`` has the jobs examined."""
    path = [(job, iter(unmet(job)))] if job.state is JobState.SKIPPED else []
    while path:
        needed_id = next(path[-1][1], None)
        if needed_id is None:
            verdicts[path.pop()[0].id] = False
        elif (needed := store.jobs.get(needed_id)) is None:
            continue
        elif needed.state is JobState.FAILED or verdicts.get(needed_id):
            verdicts.update((each.id, True) for each, _ in path)
            return True
        elif needed.state is JobState.SKIPPED and needed_id not in verdicts:
            path.append((needed, iter(unmet(needed))))
    return False
