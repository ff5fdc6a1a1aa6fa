"""When each periodic task ran last, shared by the beats that would send the same message.

A beat reads this before it sends a task. If two read at once, the run's key decides: a store takes
it as an idempotency key, and on a kombu broker the beats claim it in a queue.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

import msgspec

from celery._bridge.app.configured import properly_configured
from celery._bridge.engine import engine_for, translated
from taskmq.errors import SchemaMismatch
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.transport import Documents
from taskmq_celery.configuration.switches import is_on
from taskmq_celery.wire.broker.beat_log import BeatLog
from taskmq_celery.wire.mode import mode_of

from .beat_digests import EntryDigests

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.broker.combined import BrokerTransport

__all__ = ["LastRuns", "Run", "stored_runs"]

KIND = "celery-beat"
FORMAT = 1
"""The format version of a stored run. A run without one has version 1."""
DIGEST = re.compile(r"#[0-9a-f]{12}\.[0-9a-f]{12}$")
"""The end of a stored run's name. Versions before 0.4.0 wrote none."""


class _StoredRun(msgspec.Struct, array_like=True):
    at: float
    count: int
    format: int = FORMAT


class _Header(msgspec.Struct, array_like=True):
    at: Any
    count: Any
    format: int = 1


_pack, _unpack = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder(_StoredRun).decode


@dataclass(frozen=True)
class Run:
    """The last run of an entry: its time in epoch seconds, and the total number of runs.

    With a count of 0, the time is when the entry began to wait for its first run.
    """

    at: float
    count: int
    revision: str | None
    """``None`` if the run had other or unknown arguments, or went to another queue. It may be from
    another instance of the app, so it must never replace a run of this entry."""


class LastRuns:
    """The last runs of one app's entries.

    An entry is identified by its app, name and task, and by a digest of its message and queue. All
    methods raise `kombu.exceptions.OperationalError` if the store is unavailable.
    """

    def __init__(self, app: Celery) -> None:
        self._app = app
        self._digests = EntryDigests(app)
        self._log: BeatLog | None = None
        if not mode_of(app).has_store:
            transport = cast("BrokerTransport", engine_for(app).transport)
            self._log = BeatLog(transport.queues.admin)

    @property
    def _documents(self) -> Documents:
        return self._log or engine_for(self._app).transport

    def claim(self, entry: Any, before: Run | None) -> bool:
        """Whether this beat may send the run that follows ``before``."""
        with translated():
            return self._log is None or self._log.claim(self.key_of(entry, before))

    def name_of(self, entry: Any) -> str:
        """An entry's name, qualified by its app, task and digest."""
        return f"{self._app.main or ''}/{entry.name}/{entry.task}#{self._digests.of(entry)}"

    def key_of(self, entry: Any, before: Run | None) -> str:
        """The idempotency key of the run of an entry that follows the run ``before``."""
        return f"{KIND}/{self.name_of(entry)}/{(before and before.revision) or 'first'}"

    @property
    def is_shared(self) -> bool:
        """Whether other beats can and should read it."""
        with properly_configured():
            if not is_on(self._app.conf, "taskmq_share_beat_runs"):
                return False
        if self._log is not None:
            return self._log.is_supported
        with translated():
            return bool(engine_for(self._app).transport.capabilities.shared)

    def last(self, entry: Any) -> Run | None:
        """The last run of exactly this entry."""
        with translated():
            found = self._documents.documents(KIND, [self.name_of(entry)])
        return _run(found[0]) if found else None

    def read(self, *entries: Any) -> list[Run | None]:
        """For each entry, the last run with its name, task and queue, whatever the arguments: a
        rollback restores old ones. Failing that, the last with its name and task, as after an
        upgrade or a change of its route. See `Run.revision`."""
        names = [self.name_of(entry) for entry in entries]
        wanted = set(map(_without_digest, names))
        with translated():
            found = self._documents.documents(KIND)
        runs = {each.name: _run(each) for each in found if _without_digest(each.name) in wanted}
        in_queue, anywhere = _latest(runs, _without_call), _latest(runs, _without_digest)

        def closest(name: str) -> Run | None:
            other = in_queue.get(_without_call(name)) or anywhere.get(_without_digest(name))
            own = runs.get(name)
            return own if own and other and own.at >= other.at else other

        return list(map(closest, names))

    def note(self, entry: Any, at: float, before: Run | None, count: int | None = None) -> bool:
        """Record the run that follows ``before``. Returns false if another beat has recorded it."""
        count = entry.total_run_count if count is None else count
        change = DocumentChange(
            kind=KIND,
            name=self.name_of(entry),
            data=_pack(_StoredRun(at, count)),
            revision=new_id(),
            expected=before.revision if before else None,
        )
        with translated():
            return bool(self._documents.write([change])[0])


def stored_runs(store: Documents) -> dict[str, float]:
    """The time of each last run in a store, by ``app/entry/task``."""
    runs = {document.name: _run(document) for document in store.documents(KIND)}
    return {name: run.at for name, run in _latest(runs, _without_digest).items()}


def _latest(runs: dict[str, Run], group_of: Callable[[str], str]) -> dict[str, Run]:
    oldest_first = sorted(runs.items(), key=lambda item: item[1].at)
    return {group_of(name): Run(run.at, run.count, None) for name, run in oldest_first}


def _without_call(name: str) -> str:
    return name.rpartition(".")[0]


def _without_digest(name: str) -> str:
    return DIGEST.sub("", name)


def _run(document: Any) -> Run:
    version = msgspec.msgpack.decode(document.data, type=_Header).format
    if version > FORMAT:
        raise SchemaMismatch(
            f"the beat state of {document.name!r} is stored in format version {version}, and this "
            f"taskmq reads up to version {FORMAT}: upgrade taskmq"
        )
    note = _unpack(document.data)
    return Run(note.at, note.count, document.revision)
