"""One scheduler pass: enqueue due runs, record them and compute the next due time."""

from __future__ import annotations

import datetime
import logging
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from taskmq.app import App
from taskmq.client.enqueue import submitted_event
from taskmq.errors import (
    IdempotencyConflict,
    MessageError,
    QueueFull,
    SchemaMismatch,
    TaskmqError,
    TransportError,
    UnknownDependency,
)
from taskmq.jobs.active_job import call_in_job
from taskmq.jobs.envelope import Envelope
from taskmq.schedule import At, Schedule, runs_due
from taskmq.states import TERMINAL
from taskmq.tasks.task import Task
from taskmq.transport import Enqueued

from .agenda import Agenda
from .storage import Entry, Journal, Run, ScheduleRecord, ScheduleStore
from .template import RunRefused, ScheduledJob, Template, job_of

__all__ = ["JOURNAL_RUNS", "Tick", "current_schedule", "enqueue", "processed_until"]

logger = logging.getLogger("taskmq.scheduler")

UTC = datetime.timezone.utc
REJECTIONS = (QueueFull, IdempotencyConflict, MessageError, SchemaMismatch, UnknownDependency)
"""Errors that concern one job, not the whole store. A schema that the schedules were just read from
can only be too old for one of a job's options."""
REJECTED_RETRY_DELAY = 5.0
"""Seconds after which a run that was refused is tried again."""
JOURNAL_RUNS = 2
"""Runs that a journal remembers."""
FINISHED_RETENTION = 7 * 86_400.0
"""Seconds for which an added schedule is kept after its last run."""


class _Due(msgspec.Struct):
    """A schedule with runs to be enqueued."""

    record: ScheduleRecord
    entry: Entry
    template: Template
    journal: Journal
    revision: str | None
    instants: list[datetime.datetime]
    following: datetime.datetime | None
    refused: bool = False

    @property
    def schedule(self) -> Schedule:
        return self.entry.schedule

    def next_attempt(self, now: float) -> datetime.datetime | None:
        """Its next run, or the repetition of a refused one if that is earlier."""
        if not self.refused:
            return self.following
        retry = datetime.datetime.fromtimestamp(now + REJECTED_RETRY_DELAY, UTC)
        return min(retry, self.following or retry)


class Tick:
    """Processes a store's schedules for the leader.

    Runs are enqueued before they are recorded, so a crash loses none; idempotency keys prevent
    duplicates.
    """

    def __init__(self, app: App) -> None:
        self._app = app
        self._schedules = ScheduleStore(app.transport)
        self._agenda = Agenda()

    def reset(self) -> None:
        """Recompute every schedule in the next pass, as after a change of leader or clock."""
        self._agenda = Agenda()

    def take(self, records: Sequence[ScheduleRecord], now: float) -> float | None:
        """Enqueue the runs due at ``now``, and return the next due time, if any. Raises
        `TransportError`; the call can then be retried.

        As long as ``records`` is the same list, only the schedules that are due are read.
        """
        agenda, self._agenda = self._agenda, Agenda()  # an error leaves it incomplete
        has_changed = agenda.update(records)
        pending = agenda.take_due(now)
        journals = self._schedules.journals(None if has_changed else [one.name for one in pending])
        if has_changed:
            self._forget_orphans(records, journals)
        due: list[_Due] = []
        for record in pending:
            journal, revision = journals.get(record.name, (None, None))
            if (one := self._plan(record, journal, revision, agenda, now)) is not None:
                due.append(one)
        if due:
            self._enqueue(due, now)
            done = [one for one in due if not one.refused and one.record.entry is not None]
            self._save_progress(done, now)
        for one in due:
            _put_back(agenda, one.record, one.next_attempt(now), now)
        self._agenda = agenda
        return agenda.next_run_at

    def _plan(
        self,
        record: ScheduleRecord,
        journal: Journal | None,
        revision: str | None,
        agenda: Agenda,
        now: float,
    ) -> _Due | None:
        """What to enqueue or record for a schedule. Without either, it goes back on the agenda."""
        entry = record.entry
        if entry is None or not entry.is_active:
            return None
        if entry.template is None:
            self._disable(record, "no program that has its task has stored its job template")
            return None
        instant = datetime.datetime.fromtimestamp(now, UTC)
        try:
            seen = processed_until(entry, journal, now)
            after = datetime.datetime.fromtimestamp(min(seen, now), UTC)
            instants = runs_due(entry.schedule.after_run_at(after), after, instant)
            last = instant if instants else after
            following = entry.schedule.after_run_at(last).next_after(instant)
        except Exception as error:  # a rule that cannot be computed must not stop the others
            self._disable(record, f"its next run cannot be computed: {error}")
            return None
        if following is None and not instants and _is_finished(entry, journal, now):
            self._remove(record)
        elif instants or seen > now or (journal is None and not entry.schedule.from_last_run):
            journal = journal or Journal(seen=now)
            return _Due(record, entry, entry.template, journal, revision, instants, following)
        else:
            _put_back(agenda, record, following, now if journal is None else journal.seen)
        return None

    # -- enqueueing --------------------------------------------------------------------------

    def _enqueue(self, due: Sequence[_Due], now: float) -> None:
        unfinished = self._unfinished(due)
        batch: list[tuple[_Due, datetime.datetime, ScheduledJob]] = []
        for one in due:
            ahead = sum(run.job_id in unfinished for run in one.journal.runs)
            for instant in one.instants:
                if _would_overlap(one.schedule, ahead):
                    logger.info(
                        "schedule %r: skipped the run of %s; an earlier run has not finished",
                        one.schedule.name,
                        instant.isoformat(),
                    )
                    skipped = one.journal.skipped + 1
                    one.journal = msgspec.structs.replace(one.journal, skipped=skipped)
                    continue
                try:
                    job = job_of(self._app, one.schedule, one.template, instant, now)
                except TransportError:
                    raise
                except RunRefused as error:
                    logger.warning("%s", error)
                    skipped = one.journal.skipped + 1
                    one.journal = msgspec.structs.replace(one.journal, skipped=skipped)
                    continue
                except TaskmqError as error:
                    self._disable(one.record, str(error))
                    break
                batch.append((one, instant, job))
                ahead += 1
        if not batch:
            return
        for (one, instant, _), job_id in zip(batch, self._store(batch), strict=True):
            if job_id is not None:
                logger.info(
                    "schedule %r: job %s is the run of %s",
                    one.schedule.name,
                    job_id,
                    instant.isoformat(),
                )
                run = Run(instant.timestamp(), job_id)
                runs = tuple(each for each in one.journal.runs if each != run)
                one.journal = msgspec.structs.replace(
                    one.journal, runs=(*runs, run)[-JOURNAL_RUNS:]
                )

    def _store(
        self, batch: Sequence[tuple[_Due, datetime.datetime, ScheduledJob]]
    ) -> list[str | None]:
        jobs = [job for *_, job in batch]
        # A Celery message has no key, so it must not be sent again with the rest of a batch.
        front_end = self._app._runtime.front_end
        if not any(front_end.foreign_task(job.sealed.envelope.task) for job in jobs):
            with suppress(*REJECTIONS):
                return list(enqueue(self._app, jobs, retried=REJECTIONS))
        return [self._store_one(one, job) for one, _, job in batch]

    def _store_one(self, one: _Due, job: ScheduledJob) -> str | None:
        """Store one schedule's runs, so that a rejection such as a full queue does not block the
        others."""
        try:
            return enqueue(self._app, [job])[0]
        except IdempotencyConflict as error:  # already enqueued with other arguments
            return error.job_id
        except REJECTIONS as error:
            logger.error(
                "schedule %r: a run was rejected and will be retried: %s", one.schedule.name, error
            )
            one.refused = True
            return None

    def _unfinished(self, due: Sequence[_Due]) -> set[str]:
        """The ids of unfinished runs of the schedules that restrict overlap."""
        ids = [
            run.job_id
            for one in due
            if one.instants and one.schedule.overlap != "allow"
            for run in one.journal.runs
        ]
        found = self._app.transport.get(ids) if ids else []
        return {job.id for job in found if job is not None and job.state not in TERMINAL}

    # -- journals ----------------------------------------------------------------------------

    def _save_progress(self, due: Sequence[_Due], now: float) -> None:
        notes = [
            (one.record.name, msgspec.structs.replace(one.journal, seen=now), one.revision)
            for one in due
        ]
        for one, noted in zip(due, self._schedules.note(notes), strict=True):
            if not noted:  # idempotency keys prevent duplicate runs
                logger.info("schedule %r was updated by another process", one.schedule.name)

    def _disable(self, record: ScheduleRecord, reason: str) -> None:
        logger.error("schedule %r is disabled: %s", record.name, reason)
        if record.entry is not None:
            entry = msgspec.structs.replace(record.entry, disabled=reason)
            if self._schedules.write(record.name, entry, record.revision):
                record.entry = None

    def _remove(self, record: ScheduleRecord) -> None:
        logger.info("schedule %r has no more runs: removed", record.name)
        if self._schedules.write(record.name, None, record.revision):
            self._schedules.forget(record.name)
        record.entry = None

    def _forget_orphans(
        self, records: Sequence[ScheduleRecord], journals: Mapping[str, object]
    ) -> None:
        """Delete journals left by a crash between removing a schedule and removing its journal."""
        known = {record.name for record in records}
        for name in journals.keys() - known:
            if not self._schedules.records([name]):  # it may have been added a moment ago
                self._schedules.forget(name)


def enqueue(
    app: App, jobs: Sequence[ScheduledJob], retried: tuple[type[Exception], ...] = ()
) -> Sequence[str]:
    """Store sealed jobs, emit their events and return their ids. Never waits for queue capacity.
    Middleware is not told of the errors in ``retried``, which the caller retries."""
    sealed = [job.sealed for job in jobs]
    try:
        runtime = app._runtime
        if len(sealed) == 1 and (
            foreign := runtime.front_end.foreign_task(sealed[0].envelope.task)
        ):
            stored: Sequence[Enqueued] = [_send(app, foreign, sealed[0].envelope)]
        else:
            stored = call_in_job(lambda: app.transport.enqueue(sealed), app._runtime)
    except retried:
        raise
    except BaseException as error:
        runtime.middleware.on_submit_error([call for job in jobs for call in job.calls], error)
        raise
    for job, known in zip(jobs, stored, strict=True):
        if job.calls:
            runtime.middleware.after_submit(job.calls, [known.job_id])
    if runtime.emitter.active:
        pairs = zip(sealed, stored, strict=True)
        runtime.emitter.emit(
            *(submitted_event(s, known, s.envelope.enqueued_at) for s, known in pairs)
        )
    lost = Counter(known.created for known in stored)[False]
    if lost:
        logger.debug("%d runs were already enqueued", lost)
    return [known.job_id for known in stored]


def _send(app: App, task: Task[..., Any], envelope: Envelope) -> Enqueued:
    args, kwargs = app.arguments_of(app._runtime.fetch(envelope))
    expires_at = envelope.expires_at
    call = task.call(*args, **kwargs).options(
        id=envelope.id,
        queue=envelope.queue,
        priority=envelope.priority or None,
        expires=None if expires_at is None else expires_at - envelope.enqueued_at,
    )
    return Enqueued(call.submit().id, created=True)


def processed_until(entry: Entry, journal: Journal | None, now: float) -> float:
    """The time up to which runs have been handled. It is after ``now`` only if a clock was set
    back."""
    rule = entry.schedule.rule
    if isinstance(rule, At):  # a one-off run may already be due when it is added
        return rule.instant.timestamp() - 1.0 if journal is None else journal.seen
    if journal is None or (entry.since == entry.inherited_run and journal.is_unused):
        return min(entry.since, now)
    return max(journal.seen, entry.since) if entry.since <= now else journal.seen


def current_schedule(entry: Entry, journal: Journal | None, now: float) -> Schedule:
    """The entry's schedule, with the due times that follow its last run."""
    seen = min(processed_until(entry, journal, now), now)
    return entry.schedule.after_run_at(datetime.datetime.fromtimestamp(seen, UTC))


def _put_back(
    agenda: Agenda, record: ScheduleRecord, following: datetime.datetime | None, seen: float
) -> None:
    if record.entry is None:
        return
    if following is not None:
        agenda.add_run(record.name, following.timestamp())
    elif record.entry.origin == "added":
        agenda.add_removal(record.name, seen + FINISHED_RETENTION)


def _is_finished(entry: Entry, journal: Journal | None, now: float) -> bool:
    """Whether an added schedule has had no run for long enough to be deleted."""
    return (
        entry.origin == "added" and journal is not None and now - journal.seen > FINISHED_RETENTION
    )


def _would_overlap(schedule: Schedule, ahead: int) -> bool:
    """Whether a run must be left out because of earlier ones that have not ended."""
    if schedule.overlap == "allow":
        return False
    return ahead >= (1 if schedule.overlap == "skip" else 2)
