"""Write the schedules that a program defines in code to the store."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence

import msgspec

from taskmq.app import App
from taskmq.errors import TaskmqError, TransportError
from taskmq.schedule import Schedule

from .storage import Entry, ScheduleRecord, ScheduleStore
from .template import Template, template_of

__all__ = ["new_entry", "publish", "restore"]

logger = logging.getLogger("taskmq.scheduler")


def publish(
    app: App, store: ScheduleStore, program: str, schedules: Sequence[Schedule] | None = None
) -> None:
    """Store ``schedules`` (default: the app's) as those of ``program``, and delete its others.

    Every process does this at startup, so the last to start wins. With an empty ``program``,
    nothing is deleted. Raises `TransportError`.
    """
    defined = {
        schedule.name: schedule for schedule in (app.schedules if schedules is None else schedules)
    }
    if not defined and not program and not app.config.encryption_keys:
        return
    known = {record.name: record for record in store.records()}
    for name, schedule in defined.items():
        record = known.get(name)
        if record is not None and record.is_encrypted:
            continue  # a write would lose its state, and might be plaintext
        if record is not None and record.entry is not None and record.entry.origin != "code":
            logger.error(
                "schedule %r was added by %s; ignoring the one in code: rename one of them",
                name,
                record.entry.by or "somebody",
            )
            continue
        _write(app, store, program, schedule, record)
    if program:
        _remove_undefined(store, program, defined, known)
    if app.config.encryption_keys:
        _encrypt_again(store, program, known)


def _encrypt_again(store: ScheduleStore, program: str, known: Mapping[str, ScheduleRecord]) -> None:
    """Rewrite schedules with the first key, since they outlive a rotation. The write fails for
    those that have just changed."""
    for name, record in known.items():
        entry = record.entry
        if entry is not None and (entry.origin != "code" or entry.program == program):
            store.write(name, entry, record.revision)


def restore(
    app: App, store: ScheduleStore, program: str, schedules: Sequence[Schedule] | None = None
) -> None:
    """Write back schedules that the store has lost. Existing ones are left alone, because another
    version of the program may have written them."""
    schedules = app.schedules if schedules is None else schedules
    if not schedules:
        return
    known = {record.name for record in store.records()}
    for schedule in schedules:
        if schedule.name not in known:
            logger.warning("schedule %r was missing from the store: restored", schedule.name)
            _write(app, store, program, schedule, None)


def new_entry(app: App, schedule: Schedule) -> Entry:
    """A schedule of the code as it would be stored now, without its program's name."""
    now, schedule = app._runtime.clock.now(), schedule.with_default_tz(app.config.timezone)
    template, disabled = _template(app, schedule)
    return Entry(schedule=schedule, template=template, at=now, since=now, disabled=disabled)


def _write(
    app: App, store: ScheduleStore, program: str, schedule: Schedule, record: ScheduleRecord | None
) -> None:
    entry = new_entry(app, schedule)
    now, schedule, template, disabled = entry.at, entry.schedule, entry.template, entry.disabled
    if disabled:
        logger.error("schedule %r is disabled: %s", schedule.name, disabled)
    old = record.entry if record is not None else None
    if old is not None:
        if _same(old, schedule, template, program):
            return
        if old.program != program:
            logger.warning(
                "schedule %r was defined by %s and is now defined by %s",
                schedule.name,
                old.program or "a program without a name",
                program or "a program without a name",
            )
        since = old.since if old.schedule.rule == schedule.rule else now
        entry = msgspec.structs.replace(old, schedule=schedule, at=now, since=since)
    entry = msgspec.structs.replace(entry, template=template, program=program, disabled=disabled)
    # The write fails if another process of the program has just stored the same or a newer version.
    store.write(schedule.name, entry, record.revision if record is not None else None)


def _template(app: App, schedule: Schedule) -> tuple[Template | None, str]:
    """The schedule's template, or the reason why it has none."""
    try:
        return template_of(app, schedule), ""
    except TransportError:
        raise
    except TaskmqError as error:
        return None, " ".join(str(error).split())


def _same(old: Entry, schedule: Schedule, template: Template | None, program: str) -> bool:
    new = msgspec.structs.replace(old, schedule=schedule, template=template, program=program)
    return _as_read(new) == _as_read(old)


def _as_read(entry: Entry) -> bytes:
    """Encode an entry as it would be after loading it, because msgspec omits defaults by
    identity."""
    return msgspec.json.encode(msgspec.json.decode(msgspec.json.encode(entry), type=Entry))


def _remove_undefined(
    store: ScheduleStore,
    program: str,
    defined: Mapping[str, Schedule],
    known: Mapping[str, ScheduleRecord],
) -> None:
    for name, record in known.items():
        entry = record.entry
        if name in defined or entry is None or entry.origin != "code" or entry.program != program:
            continue
        logger.warning("schedule %r is no longer defined by %s: removed", name, program)
        if store.write(name, None, record.revision):
            store.forget(name)
