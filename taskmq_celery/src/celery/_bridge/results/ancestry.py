"""Find the jobs that kept a skipped job from running, without reading any result."""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from taskmq import JobState, Transport
from taskmq.jobs.envelope import try_load
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL
from taskmq.transport.job_states import states_of
from taskmq_celery.message import GROUP_PREDECESSOR, JOINS

__all__ = ["LOST", "Ancestry", "Blockers"]

LOST = frozenset(TERMINAL) - {JobState.SUCCEEDED}
WIDE = 32
"""The number of dependencies from which a join's blocker is remembered between reads."""
MAX_REMEMBERED = 256


class Blockers(NamedTuple):
    joins: int = 0
    """How the job waits for a group: its header `JOINS`, or 0."""
    before_group: str | None = None
    """The job that this group, in turn, waited for."""
    first: JobRecord | None = None
    """The first of its lost dependencies."""


_wide_joins: dict[tuple[str, float | None], tuple[int, str | None, str]] = {}
"""By id and end. Each job after a wide join would otherwise read all of its dependencies."""


class Ancestry:
    """Reads each job once, so it serves one batch of results."""

    def __init__(self, store: Transport, known: Iterable[JobRecord] = ()) -> None:
        self.shortcuts: dict[str, JobRecord | None] = {}
        """For a skipped job, the ancestor that decides its outcome, once a caller has found it."""
        self._store = store
        self._records: dict[str, JobRecord | None] = {job.id: job for job in known}
        self._blockers: dict[str, Blockers] = {}

    def first_lost(self, job_ids: Sequence[str]) -> JobRecord | None:
        """The job that failed first, or else the first that did not succeed."""
        if unread := [each for each in job_ids if each not in self._records]:
            self._records.update(zip(unread, states_of(self._store, unread), strict=True))
        records = map(self._records.get, job_ids)
        return min(
            (job for job in records if job is not None and job.state in LOST),
            key=lambda job: (job.state is not JobState.FAILED, job.finished_at or math.inf),
            default=None,
        )

    def blockers(self, job: JobRecord) -> Blockers:
        if job.id not in self._blockers:
            self._blockers[job.id] = self._remembered(job) or self._read(job)
        return self._blockers[job.id]

    def _remembered(self, job: JobRecord) -> Blockers | None:
        known = _wide_joins.get((job.id, job.finished_at))
        first = known and self.first_lost([known[2]])  # it may have been replayed since
        return Blockers(known[0], known[1], first) if known and first else None

    def _read(self, job: JobRecord) -> Blockers:
        whole = job if job.envelope else states_of(self._store, [job.id], with_envelopes=True)[0]
        envelope = whole and try_load(whole.envelope)
        before_group = envelope.headers.get(GROUP_PREDECESSOR) if envelope else None
        if job.delegated_to is not None:
            return Blockers(0, before_group, self.first_lost([job.delegated_to]))
        if not envelope:
            return Blockers()
        joins = envelope.headers.get(JOINS, 0)
        first = self.first_lost([each.job for each in envelope.after])
        if joins and first is None and job.workflow is not None:
            # It was added to the group later, so only the workflow lists it.
            wanted = JobFilter(workflow=job.workflow, states=(JobState.FAILED,), limit=1)
            first = next(iter(self._store.find(wanted)), None)
        if first is not None and len(envelope.after) >= WIDE:
            if len(_wide_joins) >= MAX_REMEMBERED:
                _wide_joins.clear()
            _wide_joins[job.id, job.finished_at] = joins, before_group, first.id
        return Blockers(joins, before_group, first)
