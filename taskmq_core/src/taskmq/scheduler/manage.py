"""List and change schedules while schedulers are running."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Sequence

import msgspec

from taskmq.admin.control import author
from taskmq.app import App
from taskmq.base.validation import nearest
from taskmq.errors import ConfigError, UnknownSchedule
from taskmq.schedule import Schedule

from .publish import new_entry
from .storage import Entry, Journal, Run, ScheduleRecord, ScheduleStore
from .template import extra_job_of, with_submitters_scope
from .tick import JOURNAL_RUNS, current_schedule, enqueue, processed_until

__all__ = ["ScheduleInfo", "Schedules"]

UTC = datetime.timezone.utc
OVERDUE_AFTER = 15.0
"""Seconds after which a missed run is reported as overdue. Longer than a leader failover."""
MAX_ATTEMPTS = 10
"""Attempts at a change that conflicts with concurrent ones."""


class ScheduleInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A stored schedule. If it is unreadable, ``entry`` is ``None`` and ``broken`` says why.

    ``next_run`` is ``None`` if it is paused, disabled or finished. ``overdue`` is the first run
    that was not enqueued in time, because no scheduler is running or its queue is full.
    """

    name: str
    entry: Entry | None
    journal: Journal | None
    next_run: datetime.datetime | None = None
    overdue: datetime.datetime | None = None
    broken: str = ""


class Schedules:
    """Add, pause and remove schedules at run time. Changes take effect within a second.

    >>> schedules = Schedules(app)
    >>> schedules.add(every("shop.clean_up", seconds=60))
    >>> schedules.pause("shop.clean_up", by="ann")

    ``by`` records who made a change (default ``user@host``). Methods raise `TransportError`, and
    `UnknownSchedule` for an unknown name.
    """

    def __init__(self, app: App) -> None:
        self._app = app
        self._schedules = ScheduleStore(app._runtime.job_store)

    def all(self, names: Sequence[str] | None = None) -> list[ScheduleInfo]:
        """Return every schedule, or those in ``names``, sorted by name."""
        journals = self._schedules.journals(names)
        now = self._app._runtime.clock.now()
        return [
            _info(record, journals.get(record.name, (None, ""))[0], now)
            for record in self._schedules.records(names)
        ]

    def unstored(self) -> list[ScheduleInfo]:
        """The app's schedules that no worker or scheduler has stored yet. They can be run and
        paused, but nothing enqueues their runs."""
        self._app.load()
        if not (defined := {schedule.name: schedule for schedule in self._app.schedules}):
            return []
        names = sorted(defined.keys() - {x.name for x in self._schedules.records(list(defined))})
        journals = self._schedules.journals(names) if names else {}
        return [
            ScheduleInfo(
                name=name,
                entry=new_entry(self._app, defined[name]),
                journal=journals.get(name, (None, ""))[0],
            )
            for name in names
        ]

    def get(self, name: str) -> ScheduleInfo:
        """The schedule with this name."""
        found = self.all([name])
        if not found:
            raise self._unknown(name)
        return found[0]

    def upcoming(self, name: str, count: int = 10) -> list[datetime.datetime]:
        """The next ``count`` due times at most, even if the schedule is paused."""
        entry = self._readable(self._record(name))
        journal, _ = self._schedules.journals([name]).get(name, (None, None))
        now = self._app._runtime.clock.now()
        schedule = current_schedule(entry, journal, now)
        instant: datetime.datetime | None = datetime.datetime.fromtimestamp(now, UTC)
        found: list[datetime.datetime] = []
        while len(found) < count and instant is not None:
            instant = schedule.next_after(instant)
            if instant is not None:
                found.append(instant)
        return found

    def add(self, schedule: Schedule, *, by: str | None = None, replace: bool = False) -> None:
        """Store a schedule that is not defined in code. Its runs use the task's current policy, and
        keep the scope that middleware gives the caller, such as a tenant.

        Raises `UnknownTask`, and `ConfigError` if the arguments do not fit or the name is taken.
        ``replace`` overwrites an added schedule, but never one defined in code.
        """
        self._app.load()
        schedule = schedule.with_default_tz(self._app.config.timezone)
        schedule, template = with_submitters_scope(self._app, schedule)
        now, who = self._app._runtime.clock.now(), author(by)
        for _ in range(MAX_ATTEMPTS):
            records = self._schedules.records([schedule.name])
            old = records[0].entry if records else None
            if old is not None and old.origin == "code":
                raise _defined(old)
            if records and not replace:
                raise ConfigError(
                    f"there is a schedule {schedule.name!r} already: choose another name, or "
                    "replace it"
                )
            entry = Entry(
                schedule=schedule,
                template=template,
                origin="added",
                by=who,
                at=now,
                since=old.since if old is not None and old.schedule.rule == schedule.rule else now,
                paused_by=old.paused_by if old is not None else "",
                paused_at=old.paused_at if old is not None else None,
            )
            if self._schedules.write(
                schedule.name, entry, records[0].revision if records else None
            ):
                return
        raise _contended(schedule.name)

    def remove(self, name: str) -> None:
        """Delete a schedule. Raises `ConfigError` if it is defined in code, because the program
        would restore it: pause it instead."""
        for _ in range(MAX_ATTEMPTS):
            record = self._record(name)
            if record.entry is not None and record.entry.origin == "code" and record.entry.program:
                raise _defined(record.entry)
            if self._schedules.write(name, None, record.revision):
                self._schedules.forget(name)
                return
        raise _contended(name)

    def pause(self, name: str, *, by: str | None = None) -> bool:
        """Pause a schedule; return false if it is already paused. Runs due during the pause count
        as misfires on resume."""
        now, who = self._app._runtime.clock.now(), author(by)
        return self._change(
            name,
            lambda entry: (
                None
                if entry.paused_at is not None
                else msgspec.structs.replace(entry, paused_by=who, paused_at=now)
            ),
        )

    def resume(self, name: str) -> bool:
        """Resume a paused or disabled schedule. Return false if it was active."""
        return self._change(
            name,
            lambda entry: (
                None
                if entry.is_active
                else msgspec.structs.replace(entry, paused_by="", paused_at=None, disabled="")
            ),
        )

    def inherit_run(self, name: str, at: float) -> bool:
        """Continue a schedule from the last run of another scheduler, at epoch second ``at``.

        Runs that were due since then count as missed, and earlier ones as done. Return false if
        that run is known already.
        """
        journal, _ = self._schedules.journals([name]).get(name, (None, None))
        self._record(name)  # an inherited run must not store a schedule
        has_run = journal is not None and not journal.is_unused
        now = self._app._runtime.clock.now()

        def change(entry: Entry) -> Entry | None:
            if entry.inherited_run is not None and at <= entry.inherited_run:
                return None
            known = min(at, now)  # The other scheduler's clock may be ahead.
            since = max(known, entry.since) if has_run else known
            return msgspec.structs.replace(entry, since=since, inherited_run=at)

        return self._change(name, change)

    def run(self, name: str) -> str:
        """Enqueue an extra run now, even if paused, and return its job id. The run counts for the
        overlap policy."""
        entry, _ = self._entry(name)
        if entry.template is None:
            raise ConfigError(f"schedule {name!r} is disabled: {entry.disabled}")
        now = self._app._runtime.clock.now()
        (job_id,) = enqueue(
            self._app, [extra_job_of(self._app, entry.schedule, entry.template, now)]
        )
        self._save_progress(name, entry, Run(now, job_id))
        return job_id

    def _save_progress(self, name: str, entry: Entry, run: Run) -> None:
        for _ in range(MAX_ATTEMPTS):
            journal, revision = self._schedules.journals([name]).get(name, (None, None))
            journal = journal or Journal(seen=processed_until(entry, None, run.due))
            runs = (*journal.runs, run)[-JOURNAL_RUNS:]
            journal = msgspec.structs.replace(journal, runs=runs)
            if self._schedules.note([(name, journal, revision)])[0]:
                return

    def _change(self, name: str, change: Callable[[Entry], Entry | None]) -> bool:
        for _ in range(MAX_ATTEMPTS):
            old, revision = self._entry(name)
            entry = change(old)
            if entry is None:
                return False
            if self._schedules.write(name, entry, revision):
                return True
        raise _contended(name)

    def _entry(self, name: str) -> tuple[Entry, str | None]:
        """The entry and its revision, which one that is only in the code lacks."""
        for record in self._schedules.records([name]):
            return self._readable(record), record.revision
        self._app.load()
        for schedule in self._app.schedules:
            if schedule.name == name:
                return new_entry(self._app, schedule), None
        raise self._unknown(name)

    def _record(self, name: str) -> ScheduleRecord:
        records = self._schedules.records([name])
        if not records:
            raise self._unknown(name)
        return records[0]

    def _readable(self, record: ScheduleRecord) -> Entry:
        if record.entry is None:
            raise ConfigError(f"schedule {record.name!r}: {record.broken}")
        return record.entry

    def _unknown(self, name: str) -> UnknownSchedule:
        names = [record.name for record in self._schedules.records()]
        return UnknownSchedule(f"there is no schedule {name!r}{nearest(name, names)}")


def _info(record: ScheduleRecord, journal: Journal | None, now: float) -> ScheduleInfo:
    following = overdue = None
    broken, entry = record.broken, record.entry
    if entry is not None and entry.is_active:
        try:
            schedule = current_schedule(entry, journal, now)
            following = schedule.next_after(datetime.datetime.fromtimestamp(now, UTC))
            seen = min(processed_until(entry, journal, now), now)
            overdue = schedule.next_after(datetime.datetime.fromtimestamp(seen, UTC))
        except Exception as error:  # one broken schedule must not hide the others
            broken = f"its next run cannot be computed: {error}"
    if overdue is not None and overdue.timestamp() > now - OVERDUE_AFTER:
        overdue = None
    return ScheduleInfo(
        name=record.name,
        entry=entry,
        journal=journal,
        next_run=following,
        overdue=overdue,
        broken=broken,
    )


def _defined(entry: Entry) -> ConfigError:
    where = entry.program or "a program"
    return ConfigError(
        f"schedule {entry.schedule.name!r} is defined by {where}: change it there, or pause it"
    )


def _contended(name: str) -> ConfigError:
    return ConfigError(f"schedule {name!r} keeps being changed concurrently; try again")
