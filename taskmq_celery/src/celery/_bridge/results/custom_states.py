"""Store custom task states and saved groups in the engine's store.

Each is a document with the time at which it was written. Writes periodically delete the documents
that are older than ``result_expires``.
"""

from __future__ import annotations

import itertools
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, TypeVar

import msgspec
from kombu.utils.encoding import str_to_bytes

from celery._bridge.engine import engine_for, translated
from taskmq.base.slices import pages_of
from taskmq.jobs.documents import Document, DocumentChange
from taskmq.jobs.ids import new_id, random_bits
from taskmq.transport import Documents
from taskmq_celery.configuration.engine_config import result_ttl
from taskmq_celery.message import MAILBOX, SAVED_GROUP

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = [
    "CANVAS",
    "PROGRESS",
    "SAVED_GROUP",
    "SIGNALS",
    "change",
    "delete",
    "payload_of",
    "read",
    "read_many",
    "remove",
    "update",
    "write",
    "write_many",
]

CANVAS, PROGRESS, SIGNALS = "celery.canvas", "celery.progress", "celery.signal"
LIFETIMES = {CANVAS: 30 * 86_400.0, MAILBOX: 30 * 86_400.0, PROGRESS: 60.0, SIGNALS: 86_400.0}
"""Seconds, for the kinds that do not follow ``result_expires``."""
SWEEP_EVERY = 500
"""One write in this many also sweeps, at random: a process may exit before it has made that
many."""
SWEEPS_PER_LIFETIME, MAX_SWEEP_PAUSE = 4, 86_400.0
"""A sweep reads every document of its kind, so a named lease limits how often the fleet sweeps."""
SWEEP_PAGE = 1000

Payload = TypeVar("Payload", bound=str | bytes)


class StoredState(msgspec.Struct, array_like=True):
    at: float
    text: bool
    payload: bytes


_pack, _unpack = msgspec.msgpack.Encoder().encode, msgspec.msgpack.Decoder(StoredState).decode


def _lifetime(app: Celery, kind: str) -> float:
    return LIFETIMES.get(kind) or result_ttl(app.conf.result_expires)


def payload_of(document: Document) -> bytes:
    """The payload in a document that `write` has stored."""
    return _unpack(document.data).payload


def read(app: Celery, kind: str, name: str) -> str | bytes | None:
    """The last payload written under a name; ``None`` if it is missing or has expired."""
    return read_many(app, kind, [name]).get(name)


def read_many(app: Celery, kind: str, names: list[str]) -> dict[str, str | bytes]:
    """`read` for several names in one round trip. Missing ones are left out."""
    with translated():
        found = engine_for(app).transport.documents(kind, names) if names else []
    oldest = time.time() - _lifetime(app, kind)
    states = {each.name: _unpack(each.data) for each in found}
    return {
        name: state.payload.decode() if state.text else state.payload
        for name, state in states.items()
        if state.at >= oldest
    }


def write(app: Celery, kind: str, name: str, payload: str | bytes) -> None:
    """Write a payload under a name, in one round trip if that is new. The last writer wins."""
    _sweep_at_times(app, kind)
    with translated():
        store, data = engine_for(app).transport, _packed(payload)
        if not store.write([change(kind, name, data)])[0]:
            _overwrite(store, {(kind, name): data})


def write_many(app: Celery, payloads: Mapping[tuple[str, str], str | bytes]) -> None:
    """`write` payloads by kind and name, with one read for each kind and one write."""
    for kind, count in Counter(kind for kind, _ in payloads).items():
        _sweep_at_times(app, kind, count)
    with translated():
        _overwrite(engine_for(app).transport, {key: _packed(v) for key, v in payloads.items()})


def _overwrite(store: Documents, left: Mapping[tuple[str, str], bytes]) -> None:
    while left:
        old = {
            (kind, each.name): each
            for kind in {kind for kind, _ in left}
            for each in store.documents(kind, [name for own, name in left if own == kind])
        }
        done = store.write([change(*key, data, old.get(key)) for key, data in left.items()])
        left = {key: left[key] for key, is_done in zip(left, done, strict=True) if not is_done}


def _packed(payload: str | bytes) -> bytes:
    return _pack(StoredState(time.time(), isinstance(payload, str), bytes(str_to_bytes(payload))))


def delete(app: Celery, kind: str, *names: str) -> list[str]:
    """Delete documents. Returns the names that this call, and no other, has deleted."""
    with translated():
        transport = engine_for(app).transport
        return [each.name for each in remove(transport, transport.documents(kind, names))]


def remove(store: Documents, found: Sequence[Document]) -> list[Document]:
    """Delete documents unless they have changed since they were read; returns the deleted ones."""
    changes = [change(each.kind, each.name, None, each) for each in found]
    return list(itertools.compress(found, store.write(changes))) if changes else []


def change(kind: str, name: str, data: bytes | None, old: Document | None = None) -> DocumentChange:
    """A write that succeeds only if ``old`` is what is stored."""
    expected = None if old is None else old.revision
    return DocumentChange(kind=kind, name=name, data=data, revision=new_id(), expected=expected)


def update(app: Celery, kind: str, name: str, edit: Callable[[bytes | None], Payload]) -> Payload:
    """Atomically replace a payload by ``edit(old)``, which may be called more than once."""
    _sweep_at_times(app, kind)
    with translated():
        transport = engine_for(app).transport
        while True:
            old = next(iter(transport.documents(kind, [name])), None)
            new = edit(None if old is None else _unpack(old.data).payload)
            if transport.write([change(kind, name, _packed(new), old)])[0]:
                return new


def _sweep_at_times(app: Celery, kind: str, writes: int = 1) -> None:
    """Delete the expired documents of a kind, if that is due."""
    if random_bits(32) % SWEEP_EVERY >= writes:
        return
    lifetime = _lifetime(app, kind)
    pause, oldest = min(lifetime / SWEEPS_PER_LIFETIME, MAX_SWEEP_PAUSE), time.time() - lifetime
    with translated():
        store = engine_for(app).transport
        if store.acquire(f"celery:sweep:{kind}", new_id(), pause):
            expired = [each for each in store.documents(kind) if _unpack(each.data).at < oldest]
            for page in pages_of(expired, SWEEP_PAGE):
                remove(store, page)
