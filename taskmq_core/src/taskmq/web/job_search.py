"""Search the store's jobs and those that only the broker's events know, as one list."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice

from taskmq.admin import jobs as stored_jobs
from taskmq.admin.job_rows import ArgumentFilter
from taskmq.admin.jobs import SearchPage, listed_jobs, search
from taskmq.admin.masking.parameters import task_names
from taskmq.errors import ConfigError
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.steps.methods import STEP_TASKS
from taskmq.transport.scans import JobScan

from .context import Context, Fields
from .monitor import Monitor

__all__ = [
    "FILTERS",
    "Accept",
    "Matches",
    "all_matches",
    "is_task_name",
    "known_tasks",
    "page_of_jobs",
]

FILTERS = ("state", "task", "argument", "queue", "since", "until")
MAX_MATCHES = 50_000
"""The jobs that one action changes, so that its request ends and its memory is bounded."""
BATCH = 500

Accept = Callable[[JobRecord], bool]


@dataclass(frozen=True)
class Matches:
    """``warning`` says if jobs that may match were left out."""

    jobs: list[JobRecord]
    has_more: bool = False
    warning: str = ""

    @property
    def note(self) -> str:
        rest = f"One action takes at most {MAX_MATCHES:,} jobs: repeat it for the rest."
        return f"{rest * self.has_more} {self.warning}".strip()


def known_tasks(context: Context) -> set[str]:
    """The tasks of the app and of the workers."""
    app = context.app
    app.load()
    own = task_names(app._runtime)
    return {*own, *(task for worker in context.sampler.snapshot().workers for task in worker.tasks)}


def is_task_name(context: Context, text: str) -> bool:
    """Whether the app, a worker or one of the latest jobs has a task with exactly this name."""
    monitor = context.sampler.monitor
    if text in context.app.tasks or (
        monitor and monitor.state.scan(JobScan(task=text, limit=1)).jobs
    ):
        return True
    return stored_jobs.is_task_name(context.jobs, text)


def page_of_jobs(context: Context, fields: Fields, limit: int) -> SearchPage:
    """One page of the jobs that match `FILTERS`, from the field ``cursor`` on."""
    return _Search(context, fields, limit).page(fields.text("cursor"))


def all_matches(context: Context, fields: Fields, applies: Accept) -> Matches:
    """The jobs that `page_of_jobs` lists on all its pages, and to which an action ``applies``.
    Here ``task`` is a whole name: a part of one would take other tasks' jobs too."""
    if not (fields.is_set("all") or any(fields.text(name).strip() for name in FILTERS)):
        raise ConfigError(f'no jobs selected: pass any of {", ".join(FILTERS)}, or "all": true')
    found: dict[str, JobRecord] = {}
    pages, cursor = _Search(context, fields, BATCH, is_whole_name=True), ""
    while len(found) <= MAX_MATCHES:
        page = pages.page(cursor)
        found.update((job.id, job) for job in page.jobs if applies(job))
        if page.cursor is None:
            break
        cursor = page.cursor
    if not found and "seen" not in fields.values and (task := fields.text("task").strip()):
        similar = sorted({job.task for job in page_of_jobs(context, fields, BATCH).jobs} - {task})
        if similar:
            raise ConfigError(
                f"nothing was changed: no matching job has the task {task!r}. An action needs a "
                f"whole name, such as {', '.join(similar[:5])}"
            )
    return Matches(
        list(islice(found.values(), MAX_MATCHES)), len(found) > MAX_MATCHES, pages.warning
    )


@dataclass(frozen=True)
class _Position:
    """Where a search of both the store and the events continues."""

    before: float = math.inf
    """The events' jobs from this instant on have been listed."""
    is_repeat: bool = False
    """Whether the store's page has been listed down to ``before``."""
    store: str = ""

    @classmethod
    def of(cls, cursor: str) -> _Position:
        if "~" not in cursor:
            return cls(store=cursor)
        try:
            before, repeat, store = cursor.split("~", 2)
            return cls(float(before), repeat == "1", store)
        except ValueError:
            raise ConfigError(f"cursor {cursor!r} is not valid: start the search again") from None

    def __str__(self) -> str:
        return f"{self.before!r}~{self.is_repeat:d}~{self.store}"


class _Search:
    def __init__(
        self, context: Context, fields: Fields, limit: int, *, is_whole_name: bool = False
    ) -> None:
        self._context, now = context, context.app._runtime.clock.now()
        task, argument = fields.text("task").strip() or None, fields.text("argument").strip()
        is_name = task is not None and (is_whole_name or is_task_name(context, task))
        self._wanted = JobScan(
            queue=fields.text("queue") or None,
            task=task if is_name else None,
            task_part=None if is_name else task,
            since=fields.instant("since", now),
            until=fields.instant("until", now),
            limit=limit,
        ).in_state(fields.text("state"), now)
        self._accept = ArgumentFilter(context.data, argument) if argument else None
        # These lists must match the queues' counts, which are the store's.
        self._is_counted = bool(self._wanted.status) or fields.text("state").upper() == "DEAD"

    @property
    def warning(self) -> str:
        return self._accept.warning if self._accept else ""

    def page(self, cursor: str) -> SearchPage:
        context, monitor = self._context, self._context.sampler.monitor
        if monitor is None or context.job_monitor is not None or self._is_counted:
            page = search(context.jobs, self._wanted, cursor, self._accept)
        else:
            page = self._merged(monitor, _Position.of(cursor))
        observed = None if monitor is None else monitor.state.get
        listed = listed_jobs(page.jobs, self._wanted, STEP_TASKS, observed)
        note = f"{page.note} {self.warning}".strip()
        return SearchPage(listed, page.cursor, page.newest_first, note)

    def _merged(self, monitor: Monitor, start: _Position) -> SearchPage:
        """A page of the store, with the jobs of the same period that only events know. If those
        fill a page, the next one reads the same page of the store again."""
        limit = self._wanted.limit
        page = search(self._context.jobs, self._wanted, start.store, self._accept)
        stored = [job for job in page.jobs if not start.is_repeat or _time(job) < start.before]
        if page.cursor is None:
            floor = -math.inf
        else:
            floor = min([start.before, *map(_time, page.jobs if page.newest_first else ())])
        others = list(islice(self._only_in_events(monitor, floor, start.before), limit + 1))
        following = None if page.cursor is None else _Position(floor, False, page.cursor)
        if len(others) > limit:
            floor = _time(others[limit - 1])
            others = list(self._only_in_events(monitor, floor, start.before))  # with any ties
            stored = [job for job in stored if _time(job) >= floor]
            following = _Position(floor, True, start.store)
        by_id = {job.id: job for job in (*stored, *others)}  # an event's job replaces a tombstone
        jobs = sorted(by_id.values(), key=_time, reverse=True) if others else stored
        cursor = None if following is None else str(following)
        return SearchPage(jobs, cursor, page.newest_first, page.note)

    def _only_in_events(self, monitor: Monitor, floor: float, before: float) -> Iterator[JobRecord]:
        """Newest first. An unfinished job counts only on a worker that does not use the store: any
        other is in a queue, has just ended, or was deleted."""
        store = self._context.app.transport
        outside = {worker.id for worker in monitor.state.workers()}
        outside -= {worker.id for worker in store.workers()} if outside else set()
        candidates = [
            job
            for job in monitor.state.records()
            if floor <= _time(job) < before
            and (job.state in TERMINAL or job.worker in outside)
            and self._wanted.matches(job)
        ]
        candidates.sort(key=_time, reverse=True)
        accepted = filter(self._accept, candidates)
        while jobs := list(islice(accepted, self._wanted.limit + 1)):
            known = self._context.jobs.get([job.id for job in jobs])
            pairs = zip(jobs, known, strict=True)
            yield from (job for job, stored in pairs if stored is None or stored is job)


def _time(job: JobRecord) -> float:
    """A message without a send time that no worker has started comes first."""
    return job.enqueued_at or job.started_at or math.inf
