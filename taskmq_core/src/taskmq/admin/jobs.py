"""Look up and search jobs, and read the store state that explains one."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from taskmq.errors import ConfigError, MessageError, UnknownJob
from taskmq.jobs.envelope import load
from taskmq.jobs.options import When, instant
from taskmq.records import JobFilter, JobRecord, QueueStats
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport
from taskmq.transport.event_source import UNKNOWN
from taskmq.transport.job_states import states_of
from taskmq.transport.rescheduling import why_not_movable
from taskmq.transport.scans import JobScan, scan_of

from .applied_limits import MaskLimit, applied_limits
from .control import paused_workflows
from .diagnosis import Situation, format_duration
from .steps import JobSteps, steps_of

__all__ = [
    "MAX_TESTED",
    "SearchPage",
    "dependencies_of",
    "is_task_name",
    "is_tombstone",
    "listed_jobs",
    "look_up",
    "search",
    "search_pages",
    "situation_of",
    "typed_due_time",
    "why_not_moved",
]

MAX_POSITION_DIGITS = 18
"""A position of this length still fits a signed 64-bit integer."""
MAX_TESTED = 2000
"""Jobs that one page of a search passes to its ``accept`` function."""
MAX_REVERSED = 5000
"""A store that cannot scan is listed newest first if at most this many jobs match."""
MAX_LATE = 120.0
"""Seconds by which a typed time may have passed: it may name the current minute."""
MAX_CHILDREN = 100
"""Awaited children whose state is read to explain their parent."""

Accept = Callable[[JobRecord], bool]
Observed = Callable[[Sequence[str]], Sequence[JobRecord | None]]
"""Looks up what events have reported about jobs."""


@dataclass(frozen=True)
class SearchPage:
    """Matching jobs. ``cursor`` continues the search, and is ``None`` at its end."""

    jobs: list[JobRecord]
    cursor: str | None = None
    newest_first: bool = True
    note: str = ""


def look_up(store: Transport, job_id: str) -> JobRecord | None:
    """The job with this id. It may still be a message in a broker's queue or dead-letter queue."""
    (job,) = store.get([job_id])
    for dead in (None, True):
        if job is None:
            job = next(iter(store.find(JobFilter(ids=(job_id,), dead=dead, limit=1))), None)
    return job


def search(
    store: Transport, wanted: JobScan, cursor: str = "", accept: Accept | None = None
) -> SearchPage:
    """One page of a search, newest first. ``accept`` is a condition that no store can evaluate.

    The order is oldest first only for more than `MAX_REVERSED` jobs of a store that cannot scan.
    Raises `ConfigError` for a cursor that no earlier page returned.
    """
    kind, _, position = cursor.partition(":")
    is_position = position.isascii() and position.isdigit() and len(position) <= MAX_POSITION_DIGITS
    if cursor and kind != "after" and not (kind in ("before", "index") and is_position):
        raise ConfigError(f"cursor {cursor!r} is not valid: start the search again")

    def matches(job: JobRecord) -> bool:
        return wanted.matches(job) and (accept is None or accept(job))

    if kind in ("", "before"):
        page = _scan(store, replace(wanted, before=int(position) if cursor else None), accept)
        if page is not None:
            return page
    if kind != "after":
        found = _find(store, wanted, None, MAX_REVERSED + 1)
        if kind == "index" or len(found) <= MAX_REVERSED:
            older = found[: int(position)] if kind == "index" else found
            return _reversed_page(older, matches, wanted.limit)
    found = _find(store, wanted, position or None, wanted.limit)
    following = f"after:{found[-1].id}" if len(found) == wanted.limit else None
    return SearchPage(list(filter(matches, found)), following, newest_first=False)


def search_pages(
    store: Transport, wanted: JobScan, accept: Accept | None = None
) -> Iterator[SearchPage]:
    """Every page of a `search`. The caller may change or delete the jobs that it has received."""
    page = search(store, wanted, "", accept)
    # An index into at most `MAX_REVERSED` jobs shifts when older ones stop matching.
    may_repeat, seen = str(page.cursor).startswith("index:"), set[str]()
    while True:
        if may_repeat:
            page = SearchPage([job for job in page.jobs if job.id not in seen], page.cursor)
            seen.update(job.id for job in page.jobs)
        if page.cursor is None:
            break
        # Oldest first, the cursor names a job of this page, so it is used while that job exists.
        following = None if page.newest_first else search(store, wanted, page.cursor, accept)
        yield page
        page = following or search(store, wanted, page.cursor, accept)
    yield page


def typed_due_time(name: str, eta: When, now: float) -> float:
    """The instant for an operator's ``eta``. Raises `ConfigError` if it has passed, which is more
    likely a wrong year or time zone than a wish to run the job at once."""
    due_at = instant(name, eta, now)
    if due_at < now - MAX_LATE:
        raise ConfigError(
            f"nothing was changed: {name} was {format_duration(now - due_at)} ago. Give a later "
            "time, or 0 for now"
        )
    return max(now, due_at)


def why_not_moved(job_id: str, job: JobRecord | None, due_at: float) -> str:
    """Explain a refused ``reschedule``, given the job's record after it. Raises `UnknownJob`."""
    if job is None:
        raise UnknownJob(f"job {job_id} is unknown, or no worker has taken its message yet")
    return why_not_movable(job, due_at) or "was with a worker at that moment"


def is_task_name(store: Transport, text: str) -> bool:
    """Whether a worker, or one of the latest jobs, has a task with exactly this name."""
    if any(text in worker.tasks for worker in store.workers()):
        return True
    return bool(search(store, JobScan(task=text, limit=1)).jobs)


def listed_jobs(
    jobs: list[JobRecord], wanted: JobScan, builtin: Sequence[str], observed: Observed | None = None
) -> list[JobRecord]:
    """The jobs, without those of the ``builtin`` tasks. Those are listed only if they failed, if
    the search names a task, or if it selects a state that the queues count."""
    jobs = _without_tombstones(jobs, observed)
    is_counted = any(state not in TERMINAL for state in wanted.states)
    if wanted.task or wanted.task_part or is_counted:
        return jobs
    return [job for job in jobs if job.task not in builtin or job.state is JobState.FAILED]


def is_tombstone(job: JobRecord, observed: JobRecord) -> bool:
    """Whether ``job`` only records the revocation of the message that events call ``observed``.
    On Redis, such a record takes the message's id, and has nothing else of it."""
    return _is_revoked_unstarted(job) and observed.task not in (job.task, UNKNOWN)


def _is_revoked_unstarted(job: JobRecord) -> bool:
    return job.state is JobState.REVOKED and job.started_at is None


def _without_tombstones(jobs: list[JobRecord], observed: Observed | None) -> list[JobRecord]:
    """Hide a tombstone if its message is listed in another way: from events, or as the job ``ID~N``
    that it becomes when a worker discards it."""
    discarded = {job.id.rpartition("~")[0] for job in jobs if job.state is JobState.REVOKED}
    jobs = [job for job in jobs if not (job.id in discarded and _is_revoked_unstarted(job))]
    if observed is None:
        return jobs
    pairs = zip(jobs, observed([job.id for job in jobs]), strict=True)
    return [job for job, seen in pairs if seen is None or not is_tombstone(job, seen)]


def _scan(store: Transport, wanted: JobScan, accept: Accept | None) -> SearchPage | None:
    """Scan until the page is full, or until the store or `MAX_TESTED` ends the work."""
    jobs: list[JobRecord] = []
    tested = 0
    while (page := scan_of(store, wanted)) is not None:
        jobs += filter(accept, page.jobs)
        tested += len(page.jobs)
        is_done = len(jobs) >= wanted.limit or tested >= MAX_TESTED
        if is_done or page.cursor is None or len(page.jobs) < wanted.limit:
            following = None if page.cursor is None else f"before:{page.cursor}"
            return SearchPage(jobs, following, note=page.note)
        wanted = replace(wanted, before=page.cursor)
    return None


def _find(store: Transport, wanted: JobScan, after: str | None, limit: int) -> list[JobRecord]:
    return store.find(
        JobFilter(
            states=wanted.states,
            parked=True if wanted.status == "parked" else None,
            dead=True if wanted.state is JobState.FAILED else None,
            queue=wanted.queue,
            task=wanted.task,
            after=after,
            limit=limit,
            with_results=False,
        )
    )


def _reversed_page(oldest_first: list[JobRecord], matches: Accept, limit: int) -> SearchPage:
    jobs: list[JobRecord] = []
    index, floor = len(oldest_first), max(0, len(oldest_first) - MAX_TESTED)
    while index > floor and len(jobs) < limit:
        index -= 1
        if matches(oldest_first[index]):
            jobs.append(oldest_first[index])
    return SearchPage(jobs, f"index:{index}" if index else None)


def dependencies_of(job: JobRecord) -> list[str]:
    """The ids that a job waits for. Empty after it succeeded, since its envelope is not kept."""
    if job.delegated_to is not None and job.deliveries == 0:  # a merged call
        return [job.delegated_to]
    try:
        return [dependency.job for dependency in load(job.envelope).after]
    except MessageError:
        return []


def situation_of(
    store: Transport,
    job: JobRecord | None,
    now: float,
    queues: Sequence[QueueStats] | None = None,
    mask: MaskLimit = lambda limit: limit,
) -> Situation:
    """Read what `diagnose` needs. ``queues`` are depths that the caller has read already.
    ``mask`` hides the secrets in the job's limits."""
    ids = dependencies_of(job) if job is not None and job.state is JobState.WAITING else []
    if job is not None and job.held is not None and job.held.waits_for is not None:
        ids = [job.held.waits_for]
    steps = JobSteps([], []) if job is None else steps_of(store, job.id, now)
    if job is not None and job.has_suspended:
        ids = [child for step in steps.waiting for child in step.children][:MAX_CHILDREN]
    return Situation(
        now,
        store.workers(),
        store.stats() if queues is None else queues,
        dict(zip(ids, states_of(store, ids), strict=True)),
        store.paused(),
        paused_workflows(store),
        steps,
        () if job is None else applied_limits(store, job, mask),
    )
