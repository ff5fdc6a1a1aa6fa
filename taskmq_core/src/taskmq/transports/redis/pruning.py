"""Decide which due jobs a workflow or a replay still needs. See "Retention" in `taskmq.transport`.

Ending a job records nothing for this. When a job of a workflow or a skipped job comes due,
maintenance reads the related jobs page by page, and then deletes or postpones all that are due.
So a workflow is read once for all its jobs, and no command blocks the server for long.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence

from taskmq.base.slices import pages_of
from taskmq.states import JobState
from taskmq.transport.storage import RECHECK_AFTER, UNFINISHED_OR_DEAD

from .job_index import JobIndex, JobSummary

__all__ = ["Pruning", "Survey"]

MIN_PAGE, PAGE = 10, 1000
MAX_PAGES = 20
"""Pages of due jobs in one round of maintenance."""
MAX_REMEMBERED = 1000


class Survey:
    """What one pass has learned about some finished jobs. Raises `TransportError`.

    ``active_members`` has, for large workflows, the job that last showed them to be active. It
    saves later passes the search.
    """

    def __init__(self, index: JobIndex, active_members: dict[str, str]) -> None:
        self._index = index
        self._active_members = active_members
        self._ends: dict[str, float] = {}
        self._awaits_replay: dict[str, bool] = {}

    def end_of(self, job: JobSummary) -> float:
        """When an examined job's ``result_ttl`` starts; infinite while the job is needed."""
        if self._awaits_replay.get(job.id):
            return math.inf
        return (job.finished_at or 0.0) if job.workflow is None else self._ends[job.workflow]

    def examine(self, jobs: Sequence[JobSummary]) -> list[JobSummary]:
        """Returns these jobs, then the further finished jobs for which `end_of` is now known."""
        members = self._read_workflows({job.workflow for job in jobs if job.workflow is not None})
        found = {job.id: job for job in (*jobs, *members)}
        skipped = self._trace_skipped([j for j in found.values() if self.end_of(j) < math.inf])
        return list((found | {job.id: job for job in skipped if job.workflow is None}).values())

    def _read_workflows(self, workflows: Collection[str]) -> list[JobSummary]:
        """Find the ends of workflows, newest job first. Returns the jobs of the inactive ones."""
        index, names = self._index, [name for name in workflows if name not in self._ends]
        self._ends.update(dict.fromkeys(names, 0.0))
        hints = [self._active_members[name] for name in names if name in self._active_members]
        self._note_ends(index.jobs(hints))
        members, newest, start = list[JobSummary](), dict[str, list[bytes]](), 0
        while names := [name for name in names if self._ends[name] < math.inf]:
            size = max(MIN_PAGE, min(start, PAGE // len(names)))
            pages = dict(zip(names, self._newest(names, start, size), strict=True))
            ids = [index.id_of(member) for page in pages.values() for member in page]
            jobs = [job for part in pages_of(ids, PAGE) for job in index.jobs(part)]
            self._note_ends(jobs, remembers=start > 0)
            members += jobs
            names, start = [name for name in names if len(pages[name]) == size], start + size
            newest = {name: pages[name] for name in names if name not in newest} | newest
        # A job that was added or has moved to the end meanwhile was not read.
        names = [name for name in newest if self._ends[name] < math.inf]
        for name, page in zip(names, self._newest(names, 0, MIN_PAGE), strict=True):
            if page != newest[name]:
                self._ends[name] = math.inf
        return [job for job in members if self._ends.get(job.workflow or "", math.inf) < math.inf]

    def _newest(self, workflows: Iterable[str], start: int, count: int) -> list[list[bytes]]:
        index, ranks = self._index, (str(start), str(start + count - 1))
        return index.read([("ZREVRANGE", index.key(f"workflow:{w}"), *ranks) for w in workflows])

    def _note_ends(self, jobs: Iterable[JobSummary], *, remembers: bool = False) -> None:
        for job in jobs:
            if job.workflow is None or self._ends.get(job.workflow, math.inf) == math.inf:
                continue
            is_active = job.state in UNFINISHED_OR_DEAD
            end = math.inf if is_active else job.finished_at or 0.0
            self._ends[job.workflow] = max(self._ends[job.workflow], end)
            if is_active and remembers:
                if len(self._active_members) >= MAX_REMEMBERED:
                    self._active_members.clear()
                self._active_members[job.workflow] = job.id

    def _trace_skipped(self, jobs: Sequence[JobSummary]) -> list[JobSummary]:
        """Find which of these jobs are skipped because of a dead letter. Returns the skipped jobs
        on the way."""
        verdicts, seen = self._awaits_replay, {job.id for job in jobs}
        dependents: defaultdict[str, list[str]] = defaultdict(list)
        traced: list[JobSummary] = []
        while level := [j for j in jobs if j.state is JobState.SKIPPED and j.id not in verdicts]:
            traced += level
            verdicts.update((job.id, False) for job in level)
            unmet = self._index.unmet([job.id for job in level])
            for job, ids in zip(level, unmet, strict=True):
                for needed in ids:
                    dependents[needed].append(job.id)
            unread = list({needed for ids in unmet for needed in ids if needed not in seen})
            seen.update(unread)
            jobs = [job for page in pages_of(unread, PAGE) for job in self._index.jobs(page)]
            verdicts.update((job.id, True) for job in jobs if job.state is JobState.FAILED)
        kept = [needed for needed in dependents if verdicts.get(needed)]
        for needed in kept:
            more = [job_id for job_id in dependents.get(needed, ()) if not verdicts[job_id]]
            verdicts.update(dict.fromkeys(more, True))
            kept += more
        return traced


class Pruning:
    """Deletes the jobs whose retention has ended, and postpones the other due jobs."""

    def __init__(self, index: JobIndex) -> None:
        self._index = index
        self._active_members: dict[str, str] = {}

    def run(self, now: float, limit: int) -> int:
        """Returns the number deleted: about ``limit`` at most, but a workflow goes as a whole.
        Raises `TransportError`."""
        index, deleted = self._index, 0
        survey = Survey(index, self._active_members)
        for _ in range(MAX_PAGES):
            if deleted >= limit or not (due := self._due(now, min(PAGE, limit - deleted))):
                break
            jobs = survey.examine(due)
            jobs[len(due) :] = self._due_among(jobs[len(due) :], now)
            ends = [(job, survey.end_of(job)) for job in jobs]
            self._postpone([(job, end) for job, end in ends if end + job.result_ttl > now], now)
            past = [job for job, end in ends if end + job.result_ttl <= now]
            with index.deleting() as delete:
                deleted += sum(map(delete, pages_of(past, PAGE)))
        return deleted

    def _due(self, now: float, count: int) -> list[JobSummary]:
        index, page = self._index, ("-inf", repr(now), "LIMIT", "0", str(count))
        (members,) = index.read([("ZRANGEBYSCORE", index.key("finished"), *page)])
        jobs = index.jobs([index.id_of(member) for member in members])
        return [job for job in jobs if job.state not in UNFINISHED_OR_DEAD]

    def _due_among(self, jobs: Sequence[JobSummary], now: float) -> Iterator[JobSummary]:
        key = self._index.key("finished")
        for page in pages_of(jobs, PAGE):
            times = self._index.read([("ZSCORE", key, job.member) for job in page])
            pairs = zip(page, times, strict=True)
            yield from (job for job, at in pairs if at is not None and float(at) <= now)

    def _postpone(self, ends: Sequence[tuple[JobSummary, float]], now: float) -> None:
        for page in pages_of(ends, PAGE):
            command: list[bytes | str] = ["ZADD", self._index.key("finished"), "XX"]
            for job, end in page:
                command += repr(_due_again(job, end, now)), job.member
            self._index.read([tuple(command)])


def _due_again(job: JobSummary, end: float, now: float) -> float:
    return end + job.result_ttl if end < math.inf else now + max(job.result_ttl, RECHECK_AFTER)
