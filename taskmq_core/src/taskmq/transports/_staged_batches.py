"""Store a large batch of independent jobs in slices, all or none, on a store without scripts.

The producer checks the idempotency keys and uploads the slices as documents. One write commits the
batch. Then each slice is enqueued and its document deleted. If the producer dies, maintenance
discards an upload, or enqueues the rest of a committed batch. A slice may be enqueued twice, which
its job ids make harmless.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from taskmq.base import deadlines
from taskmq.base.slices import pages_of
from taskmq.errors import IdempotencyConflict, TransportError, TransportUnavailable
from taskmq.jobs.documents import Document, DocumentChange
from taskmq.jobs.envelope import Envelope, Sealed, fingerprint, load
from taskmq.jobs.ids import new_id
from taskmq.transport import Enqueued

__all__ = [
    "BATCHES",
    "MAX_UNSLICED",
    "SLICES",
    "StagedBatches",
    "can_be_staged",
    "has_conflicting_keys",
    "is_committed",
]

SLICE = 2000
MAX_UNSLICED = 5000
BATCHES, SLICES = "staged", "staged.slices"
ABANDONED_AFTER, UPLOAD_TTL = 20.0, 3600.0
"""Seconds without progress after which maintenance takes over a committed batch, or an upload."""


class _State(msgspec.Struct, frozen=True):
    slices: int
    changed_at: float
    is_committed: bool = False


def is_committed(head: Document) -> bool:
    """Whether the batch of this `BATCHES` document will be stored."""
    return msgspec.json.decode(head.data, type=_State).is_committed


def can_be_staged(batch: Sequence[Sealed]) -> bool:
    """Whether each job can be stored by itself, and only a key can make the store refuse it."""
    return not has_conflicting_keys(batch) and not any(
        each.envelope.after or each.envelope.workflow or each.capacity for each in batch
    )


def has_conflicting_keys(batch: Sequence[Sealed]) -> bool:
    """Whether two different calls of the batch have the same idempotency key."""
    first: dict[str, Envelope] = {}
    for envelope in (each.envelope for each in batch):
        other = envelope if envelope.key is None else first.setdefault(envelope.key, envelope)
        if other is not envelope and fingerprint(other) != fingerprint(envelope):
            return True
    return False


@dataclass(frozen=True)
class StagedBatches:
    """The fields are the store's operations, each one transaction. They raise `TransportError`."""

    enqueue_slice: Callable[[Sequence[Sealed]], list[Enqueued]]
    key_holders: Callable[[Collection[str]], Mapping[str, tuple[str, bytes]]]
    """The job id and fingerprint of each of these idempotency keys that is in use."""
    read: Callable[[str, Sequence[str] | None], list[Document]]
    write: Callable[[Sequence[DocumentChange]], list[bool]]
    now: Callable[[], float]

    def enqueue(self, batch: Sequence[Sealed]) -> list[Enqueued]:
        """See `taskmq.transport.Producer.enqueue`. The caller's deadline applies to each slice."""
        limit, pages = deadlines.left(math.inf), list(pages_of(batch, SLICE))
        for page in pages:
            with deadlines.anew(limit):
                self._check_keys(page)
        name = self._upload(pages, limit)
        answers: list[Enqueued] = []
        try:
            for number, page in enumerate(pages):
                with deadlines.anew(limit):
                    answers += self._apply(name, number, page, len(pages))
        except TransportError as error:
            raise TransportUnavailable(
                f"storing a batch of {len(batch):,} jobs was interrupted ({error}). All of it will "
                "be stored, and it is safe to submit it again with the same ids or keys"
            ) from error
        return answers

    def finish_abandoned(self) -> None:
        """Discard or store what producers have left. After an error, the next call continues."""
        with suppress(TransportError):
            for head in self.read(BATCHES, None):
                state = msgspec.json.decode(head.data, type=_State)
                patience = ABANDONED_AFTER if state.is_committed else UPLOAD_TTL
                if self.now() < state.changed_at + patience:
                    continue
                if state.is_committed:
                    self._apply_rest(head.name, state.slices)
                elif self.write([_change(BATCHES, head.name, head.data, head.revision)])[0]:
                    self._discard(head.name, state.slices)  # the new revision prevents a commit

    def _check_keys(self, page: Sequence[Sealed]) -> None:
        keyed = {each.envelope.key: each.envelope for each in page if each.envelope.key is not None}
        for key, (job_id, held) in (self.key_holders(keyed) if keyed else {}).items():
            if held != fingerprint(keyed[key]):
                raise IdempotencyConflict(
                    f"key {key!r} is in use by job {job_id}, which has another task or other "
                    f"arguments than this call of {keyed[key].task}; nothing was stored",
                    key=key,
                    job_id=job_id,
                )

    def _upload(self, pages: Sequence[Sequence[Sealed]], limit: float) -> str:
        """Upload and commit the slices. Returns the batch's name."""
        name = new_id()
        with deadlines.anew(limit):
            state = _State(len(pages), self.now())
            self.write([head := _change(BATCHES, name, msgspec.json.encode(state), None)])
        try:
            for number, page in enumerate(pages):
                data = msgspec.msgpack.encode([each.data for each in page])
                with deadlines.anew(limit):
                    self.write([_slice(name, number, data)])
        except TransportError:
            with suppress(TransportError), deadlines.anew(limit):
                self._discard(name, len(pages))
            raise
        with deadlines.anew(limit):
            committed = msgspec.json.encode(_State(len(pages), self.now(), is_committed=True))
            if self.write([_change(BATCHES, name, committed, head.revision)])[0]:
                return name
            self._discard(name, len(pages))
        raise TransportUnavailable("uploading a batch took over an hour; nothing was stored")

    def _apply_rest(self, name: str, count: int) -> None:
        for number in range(count):
            for found in self.read(SLICES, [f"{name}.{number}"]):
                envelopes = msgspec.msgpack.decode(found.data, type=list[bytes])
                self._apply(name, number, [Sealed(load(data), data) for data in envelopes], count)
        self._discard(name, count)

    def _apply(self, name: str, number: int, page: Sequence[Sealed], count: int) -> list[Enqueued]:
        answers = self._enqueue_committed(page)
        state = msgspec.json.encode(_State(count, self.now(), is_committed=True))
        heads = [
            _change(BATCHES, name, state if number + 1 < count else None, head.revision)
            for head in self.read(BATCHES, [name])
        ]
        self.write([_slice(name, number, None), *heads])
        return answers

    def _enqueue_committed(self, page: Sequence[Sealed]) -> list[Enqueued]:
        """A job whose key another call has taken since the check is stored without the key."""
        while True:
            try:
                return self.enqueue_slice(page)
            except IdempotencyConflict as conflict:
                page = [
                    Sealed(replace(each.envelope, key=None), each.data)
                    if each.envelope.key == conflict.key
                    else each
                    for each in page
                ]

    def _discard(self, name: str, count: int) -> None:
        heads = [_change(BATCHES, name, None, head.revision) for head in self.read(BATCHES, [name])]
        self.write([*(_slice(name, number, None) for number in range(count)), *heads])


def _change(kind: str, name: str, data: bytes | None, expected: str | None) -> DocumentChange:
    return DocumentChange(kind=kind, name=name, data=data, revision=new_id(), expected=expected)


def _slice(batch: str, number: int, data: bytes | None) -> DocumentChange:
    """Create or delete a slice. Its revision is the batch's name."""
    expected = batch if data is None else None
    name = f"{batch}.{number}"
    return DocumentChange(kind=SLICES, name=name, data=data, revision=batch, expected=expected)
