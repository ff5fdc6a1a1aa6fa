"""Store schedules and their run journals as documents."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Sequence
from typing import Literal

import msgspec

from taskmq.codec import CIPHERTEXT
from taskmq.errors import DecryptionError, SchemaMismatch, TaskmqError
from taskmq.jobs.documents import SCHEDULE_KIND, Document, DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.schedule import Schedule
from taskmq.transport import Documents

from .template import Template

__all__ = ["Entry", "Journal", "Run", "ScheduleRecord", "ScheduleStore"]

SCHEDULES = SCHEDULE_KIND
JOURNALS = "schedule-journal"
FORMAT = 1
"""The format version of both kinds of document. A document without one has version 1."""

_encode = msgspec.json.Encoder().encode


class Entry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored schedule and its administrative state.

    ``origin`` is ``code`` if ``program`` defines it, or ``added`` if the user ``by`` added it.
    ``at`` is the last write. ``since`` is when its rule was set; earlier due times are ignored.
    ``template`` is the job that each run copies; without one, ``disabled`` says why.
    ``inherited_run`` is the last run by another scheduler, such as Celery's beat.
    """

    schedule: Schedule
    template: Template | None = None
    origin: Literal["code", "added"] = "code"
    program: str = ""
    by: str = ""
    at: float = 0.0
    since: float = 0.0
    inherited_run: float | None = None
    paused_by: str = ""
    paused_at: float | None = None
    disabled: str = ""

    @property
    def is_active(self) -> bool:
        """Whether its runs are enqueued."""
        return self.paused_at is None and not self.disabled


class Run(msgspec.Struct, frozen=True):
    """A job that was enqueued for an instant (epoch seconds)."""

    due: float
    job_id: str


class Journal(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A schedule's progress, written by the leader.

    Runs due up to ``seen`` (epoch seconds) have been handled. ``runs`` are the newest; ``skipped``
    counts the runs that were skipped.
    """

    seen: float
    runs: tuple[Run, ...] = ()
    skipped: int = 0

    @property
    def is_unused(self) -> bool:
        """Whether no run has been enqueued or skipped."""
        return not self.runs and not self.skipped


class ScheduleRecord(msgspec.Struct, kw_only=True):
    """A schedule's document. If the entry is unreadable, ``broken`` says why."""

    name: str
    revision: str
    entry: Entry | None
    broken: str = ""
    is_encrypted: bool = False
    """Whether it is unreadable because this process lacks its key."""


class _Header(msgspec.Struct):
    format: int = 1


class ScheduleStore:
    """Reads and writes schedules and their journals. All methods raise `TransportError`, and
    `SchemaMismatch` for a document that a newer taskmq wrote."""

    def __init__(self, store: Documents) -> None:
        self._store = store

    def records(self, names: Sequence[str] | None = None) -> list[ScheduleRecord]:
        """The schedules of a store, by name."""
        return [_record(document) for document in self._store.documents(SCHEDULES, names)]

    def changed(self, known: Sequence[ScheduleRecord]) -> list[ScheduleRecord] | None:
        """The store's schedules, if they differ from the known ones. Only changed documents are
        decoded."""
        before = {(record.name, record.revision): record for record in known}
        documents = self._store.documents(SCHEDULES)
        keys = [(each.name, each.revision) for each in documents]
        if keys == list(before):
            return None
        return [before.get(key) or _record(each) for key, each in zip(keys, documents, strict=True)]

    def journals(self, names: Sequence[str] | None = None) -> dict[str, tuple[Journal | None, str]]:
        """Each journal and its revision; ``None`` for an unreadable journal."""
        found: dict[str, tuple[Journal | None, str]] = {}
        for document in self._store.documents(JOURNALS, names):
            _check_format(document)
            journal = None
            with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError):
                journal = msgspec.json.decode(document.data, type=Journal)
            found[document.name] = (journal, document.revision)
        return found

    def write(self, name: str, entry: Entry | None, expected: str | None) -> bool:
        """Write, or delete, one schedule; false if it has changed meanwhile."""
        return self._store.write([_change(SCHEDULES, name, entry, expected)])[0]

    def note(self, journals: Iterable[tuple[str, Journal | None, str | None]]) -> list[bool]:
        """Write journals, each only if it still has the expected revision."""
        changes = [_change(JOURNALS, name, journal, known) for name, journal, known in journals]
        return self._store.write(changes) if changes else []

    def forget(self, name: str) -> None:
        """Delete the journal of a removed schedule."""
        self.note((name, None, each.revision) for each in self._store.documents(JOURNALS, [name]))


def _check_format(document: Document) -> None:
    try:
        version = msgspec.json.decode(document.data, type=_Header).format
    except (msgspec.DecodeError, UnicodeDecodeError):
        return  # Damaged, which the caller reports.
    if version > FORMAT:
        raise SchemaMismatch(
            f"schedule {document.name!r} is stored in format version {version}, and this taskmq "
            f"reads up to version {FORMAT}: upgrade taskmq"
        )


def _record(document: Document) -> ScheduleRecord:
    if document.data.startswith(CIPHERTEXT):
        return ScheduleRecord(
            name=document.name,
            revision=document.revision,
            entry=None,
            broken=str(DecryptionError()),
            is_encrypted=True,
        )
    _check_format(document)
    try:
        entry = msgspec.json.decode(document.data, type=Entry)
    except (msgspec.DecodeError, UnicodeDecodeError, TaskmqError) as error:
        broken = f"it cannot be read: {error}"
        return ScheduleRecord(
            name=document.name, revision=document.revision, entry=None, broken=broken
        )
    return ScheduleRecord(name=document.name, revision=document.revision, entry=entry)


def _change(
    kind: str, name: str, value: Entry | Journal | None, expected: str | None
) -> DocumentChange:
    data = None if value is None else b'{"format":%d,' % FORMAT + _encode(value)[1:]
    return DocumentChange(kind=kind, name=name, data=data, revision=new_id(), expected=expected)
