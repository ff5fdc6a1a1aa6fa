"""The log of a job, kept as one document for all of its attempts."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Protocol, runtime_checkable

import msgspec

from taskmq.codec import CIPHERTEXT
from taskmq.errors import MessageError
from taskmq.jobs.argument_reprs import envelope_for_masking
from taskmq.jobs.documents import Document, DocumentChange
from taskmq.jobs.envelope import load as load_envelope
from taskmq.jobs.ids import new_id
from taskmq.transport import Documents, Transport, keeps_jobs

__all__ = [
    "KIND",
    "LINE_OVERHEAD",
    "JobLog",
    "LogLine",
    "can_keep",
    "change",
    "decode",
    "delete_orphans",
    "load",
]

KIND = "job_log"
LINE_OVERHEAD = 32
"""The bytes that a line's time, attempt and framing count for."""
MAX_ARGUMENT_BYTES = 64 * 1024
PAGE = 200
"""Logs that one call reads."""


@runtime_checkable
class StorelessLogs(Protocol):
    """A transport that may keep logs although it keeps no jobs."""

    @property
    def keeps_job_logs(self) -> bool:
        """Whether every process of the deployment can read the logs."""


def can_keep(store: object) -> bool:
    """Whether the transport has a place for logs."""
    return store.keeps_job_logs if isinstance(store, StorelessLogs) else keeps_jobs(store)


class LogLine(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One log record. ``at`` is in epoch seconds."""

    at: float
    attempt: int
    level: str
    text: str

    @property
    def size(self) -> int:
        return len(self.text.encode()) + len(self.level) + LINE_OVERHEAD


class JobLog:
    """A job's newest lines.

    ``envelopes`` has the arguments that the job ran with. A success deletes the job's own, and
    redaction needs them to know which values in the lines are secret.
    """

    def __init__(self) -> None:
        self.lines: deque[LogLine] = deque()
        self.size = 0
        """The bytes of ``lines``."""
        self.dropped = 0
        """How many older lines did not fit."""
        self.envelopes: list[bytes] = []
        self.lacks_arguments = False
        """Whether some arguments were too large for ``envelopes``."""
        self.is_encrypted = False
        """Whether it is empty because this process lacks its key."""

    @property
    def total_size(self) -> int:
        return self.size + sum(map(len, self.envelopes))

    def add(self, line: LogLine, limit: int) -> None:
        """Append a line, and drop the oldest until ``limit`` bytes are left."""
        self.lines.append(line)
        self.size += line.size
        while self.size > limit:
            self.size -= self.lines.popleft().size
            self.dropped += 1

    def keep_arguments(self, envelope: bytes) -> None:
        try:
            loaded = load_envelope(envelope)
        except MessageError:
            self.lacks_arguments = True
            return
        self._keep_envelope(envelope_for_masking(loaded))

    def extend(self, later: JobLog, limit: int) -> None:
        """Append a later part. A line that an earlier, unconfirmed write stored is not repeated."""
        known = set(self.lines)
        for line in later.lines:
            if line not in known:
                self.add(line, limit)
        for envelope in later.envelopes:
            self._keep_envelope(envelope)
        self.dropped += later.dropped
        self.lacks_arguments |= later.lacks_arguments

    def encode(self) -> bytes:
        stored = _Stored(list(self.lines), self.dropped, self.envelopes, self.lacks_arguments)
        return msgspec.msgpack.encode(stored)

    def _keep_envelope(self, envelope: bytes) -> None:
        if envelope in self.envelopes:
            return
        if self.total_size - self.size + len(envelope) > MAX_ARGUMENT_BYTES:
            self.lacks_arguments = True
        else:
            self.envelopes.append(envelope)


class _Stored(msgspec.Struct, array_like=True):
    lines: list[LogLine]
    dropped: int
    envelopes: list[bytes]
    lacks_arguments: bool


def decode(document: Document | None) -> JobLog:
    """The log in a document. It is empty if the document is missing or damaged."""
    log = JobLog()
    log.is_encrypted = document is not None and document.data.startswith(CIPHERTEXT)
    try:
        stored = msgspec.msgpack.decode(document.data if document else b"", type=_Stored)
    except msgspec.DecodeError:
        return log
    log.lines, log.size = deque(stored.lines), sum(line.size for line in stored.lines)
    log.dropped, log.envelopes = stored.dropped, stored.envelopes
    log.lacks_arguments = stored.lacks_arguments
    return log


def load(store: Documents, job_id: str) -> JobLog:
    """A job's log, which may be empty. Raises `TransportError`."""
    return decode(next(iter(store.documents(KIND, [job_id])), None))


def delete_orphans(store: Transport, job_ids: Sequence[str]) -> None:
    """Delete the logs with these ids whose jobs are gone. Raises `TransportError`."""
    for start in range(0, len(job_ids), PAGE):
        if found := store.documents(KIND, job_ids[start : start + PAGE]):
            jobs = store.get([each.name for each in found])
            orphans = [each for each, job in zip(found, jobs, strict=True) if job is None]
            store.write([change(KIND, each.name, None, each) for each in orphans])


def change(kind: str, name: str, data: bytes | None, old: Document | None = None) -> DocumentChange:
    """A write that succeeds only if ``old`` is what is stored."""
    expected = None if old is None else old.revision
    return DocumentChange(kind=kind, name=name, data=data, revision=new_id(), expected=expected)
