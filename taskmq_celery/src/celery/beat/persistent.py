"""A scheduler that stores each entry's last run in a file, so that it survives a restart."""

from __future__ import annotations

import contextlib
import datetime
import dbm
import errno
import math
import os
import random
import shelve
from functools import cached_property
from pickle import UnpicklingError
from typing import Any

from kombu.exceptions import OperationalError

from celery import beat
from celery._bridge.control.beat_state import LastRuns, Run
from celery.schedules import schedstate
from celery.utils.time import maybe_make_aware
from celery.versions import __version__
from taskmq_celery.message import KEY

from .entries import ScheduleEntry
from .scheduler import Scheduler, _run_all

__all__ = ("PersistentScheduler",)

UNREADABLE: tuple[type[BaseException], ...] = (
    KeyError,
    TypeError,
    UnicodeDecodeError,
    UnpicklingError,
    ValueError,
    *dbm.error,
)
"""The errors raised by a truncated file, or one from another version."""

CLOCK_SKEW = 60.0
"""Seconds by which the clocks of two beats may differ."""
CLAIM_RETRY_DELAYS = (0.05, 0.5)
"""The range of seconds before retrying a lost claim, which both competing beats may have lost."""
STORE_RETRY_INTERVAL = 1.0
"""Seconds before retrying when the store is unavailable."""

METADATA_KEYS = ("__version__", "tz", "utc_enabled")


class PersistentScheduler(Scheduler):
    """The default scheduler. Its entries are in ``schedule_filename``, in Celery's format.

    An unreadable file is recreated, and a file written with another time zone is cleared. Any
    number of instances may run for one app, on any hosts: the first to claim a run sends it, and
    records it in the store.
    """

    persistence: Any = shelve
    known_suffixes = ("", ".db", ".dat", ".bak", ".dir")
    _store: Any = None
    _bound: Any = None
    _ticked_at = math.inf

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.schedule_filename = kwargs.get("schedule_filename")
        self._previous_runs: dict[str, Run | None] = {}  # the previous run of each due entry
        super().__init__(*args, **kwargs)

    def setup_schedule(self) -> None:
        try:
            self._store = self._open_schedule()
            self._store.keys()  # some files fail only when they are read
        except Exception as exc:
            self._store = self._destroy_open_corrupted_schedule(exc)
        self._create_schedule()
        now = {"tz": self.app.conf.timezone, "utc_enabled": self.app.conf.enable_utc}
        for name, value in now.items():
            stored = self._store.get(name)
            if stored is not None and stored != value:
                beat.warning("Reset: %s changed from %r to %r", name, stored, value)
                self._store.clear()
        self._store.setdefault("entries", {})
        self.merge_inplace(self.app.conf.beat_schedule)
        self.install_default_entries(self.schedule)
        self._catch_up()
        self._store.update({"__version__": __version__, **now})
        self.sync()
        beat.debug("Current schedule:\n%s", "\n".join(map(repr, self.schedule.values())))

    def _catch_up(self) -> None:
        """Adopt the runs that other beats have recorded. A run that all of them missed is due."""
        entries = list(self.schedule.values())
        if self._journal is None or not entries:
            return
        try:
            with self._broker_calls.call():
                found = self._journal.read(*entries)
        except OperationalError as exc:
            beat.warning("beat: the store is not available yet: %s", exc)
            return
        for entry, last in zip(entries, found, strict=True):
            if last is not None and should_adopt(entry, last):
                self._adopt(entry, last)

    def _open_schedule(self) -> Any:
        return self.persistence.open(self.schedule_filename, writeback=True)

    def _create_schedule(self) -> None:
        """Make sure that the file is readable and has a known format."""
        try:
            self._store["entries"]
        except UNREADABLE as exc:
            if not isinstance(exc, KeyError):  # a new file has none
                beat.warning("beat: the entries of the schedule cannot be read (%r): reset", exc)
            try:
                self._store["entries"] = {}
            except UNREADABLE as write_error:
                self._store = self._destroy_open_corrupted_schedule(write_error)
                self._store["entries"] = {}
            return
        missing = next((name for name in METADATA_KEYS if name not in self._store), None)
        if missing is not None:
            beat.warning("DB Reset: Account for new %s field", missing)
            self._store.clear()

    def _destroy_open_corrupted_schedule(self, exc: BaseException) -> Any:
        beat.error(
            "Removing corrupted schedule file %r: %r", self.schedule_filename, exc, exc_info=True
        )
        self._remove_db()
        return self._open_schedule()

    def _remove_db(self) -> None:
        for suffix in self.known_suffixes:
            with _missing_ok():
                os.remove(f"{self.schedule_filename}{suffix}")  # noqa: PTH107  # patched by Celery's tests

    def get_schedule(self) -> Any:
        entries = self._store["entries"]
        if entries is not self._bound:  # loaded from the file
            self._bound = entries
            for entry in entries.values():
                if isinstance(entry, ScheduleEntry):
                    entry.app = self.app
                    if entry.schedule is not None:
                        entry.schedule.app = self.app
        return entries

    def set_schedule(self, schedule: Any) -> None:
        self._store["entries"] = schedule

    # -- coordination between beats ----------------------------------------------------------

    @cached_property
    def _journal(self) -> LastRuns | None:
        """The shared record of all beats' runs; ``None`` if the store is local to this process."""
        journal = LastRuns(self.app)
        return journal if journal.is_shared else None

    def is_due(self, entry: Any) -> Any:
        """Whether an entry is due. It is not if another beat has just run it, or while the store is
        unavailable, since it could not be sent."""
        due = super().is_due(entry)
        if not due[0] or self._journal is None:
            return due
        try:
            with self._broker_calls.call():
                last = self._previous_runs[entry.name] = self._journal.last(entry)
            if last and last.at > last_run_epoch(entry) and not self._is_in_future(entry, last.at):
                self._adopt(entry, last)
                due = super().is_due(entry)
            if due[0] and not self._journal.claim(entry, last):
                return schedstate(False, random.uniform(*CLAIM_RETRY_DELAYS))
        except OperationalError as exc:
            beat.warning("beat: %s is due, but the store is unavailable: %s", entry.name, exc)
            return schedstate(False, STORE_RETRY_INTERVAL)
        return due

    def tick(self, *args: Any, **kwargs: Any) -> Any:
        now = maybe_make_aware(self.app.now()).timestamp()
        if now < self._ticked_at:  # the first tick, or the clock was set back
            self._reset_future_runs()
        self._ticked_at = now
        return super().tick(*args, **kwargs)

    def _reset_future_runs(self) -> None:
        for entry in self.schedule.values():
            if entry.total_run_count and self._is_in_future(entry, last_run_epoch(entry)):
                beat.warning("beat: the last run of %s is in the future; resetting it", entry.name)
                entry.last_run_at, self._heap = entry.default_now(), None

    def _is_in_future(self, entry: Any, at: float) -> bool:
        """Whether a run was recorded by a clock that was ahead."""
        return at > self._when(entry, 0) + CLOCK_SKEW

    def _adopt(self, entry: Any, last: Run) -> None:
        set_last_run(entry, last, self.app.timezone)
        self.schedule[entry.name] = entry

    def _options(self, entry: Any) -> dict[str, Any]:
        options = super()._options(entry)
        if self._journal is not None and entry.name in self._previous_runs:
            options[KEY] = self._journal.key_of(entry, self._previous_runs[entry.name])
        return options

    def apply_async(
        self, entry: Any, producer: Any = None, advance: bool = True, **kwargs: Any
    ) -> Any:
        result = super().apply_async(entry, producer=producer, advance=advance, **kwargs)
        now = self.schedule.get(entry.name)
        if self._journal is not None and now is not None and entry.name in self._previous_runs:
            self._journal.note(now, last_run_epoch(now), self._previous_runs.pop(entry.name))
        return result

    def sync(self) -> None:
        if self._store is None:
            return
        cache = dict(vars(self._store).get("cache", ()))
        self._store.sync()
        if cache:  # a shelf would otherwise load copies of all entries
            self._store.cache.update(cache)

    def close(self) -> None:
        _run_all((self.sync, self._close_store, self._release))

    def _close_store(self) -> None:
        if self._store is not None:
            self._store.close()

    @property
    def info(self) -> str:
        return f"    . db -> {self.schedule_filename}"


@contextlib.contextmanager
def _missing_ok() -> Any:
    try:
        yield
    except OSError as exc:
        if exc.errno != errno.ENOENT:
            raise


def should_adopt(entry: Any, last: Run) -> bool:
    """Whether a starting beat takes a stored run as the entry's last one."""
    if last.revision is None:  # it may reveal a missed run, but must not postpone one
        return not entry.total_run_count and last.at < last_run_epoch(entry)
    return not entry.total_run_count or last.at > last_run_epoch(entry)


def set_last_run(entry: Any, last: Run, zone: datetime.tzinfo) -> None:
    """Give an entry the run that another beat has recorded."""
    at = datetime.datetime.fromtimestamp(last.at, datetime.timezone.utc)
    entry.last_run_at = at.astimezone(zone)
    entry.total_run_count = last.count


def last_run_epoch(entry: Any) -> float:
    """An entry's last run, in epoch seconds."""
    return float(maybe_make_aware(entry.last_run_at).timestamp())


PersistentScheduler.__module__ = "celery.beat"
