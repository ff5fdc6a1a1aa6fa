"""Move large arguments and results to the payload store, and load them back."""

from __future__ import annotations

import hashlib
import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from taskmq.base.first_use import SetupLock
from taskmq.base.threads.bounded_waits import long_wait
from taskmq.codec import CIPHERTEXT, Payload
from taskmq.codec.payload_references import OFFLOADED, Reference, dump_reference, load_reference
from taskmq.errors import DecodeError, DecryptionError, EncodeError, PayloadLost, PayloadUnavailable
from taskmq.jobs.active_job import HasConfig, call_in_job
from taskmq.jobs.envelope import Envelope, fingerprint, is_debounced

from .names import DEBOUNCED, Kind, is_name, name_of
from .store import PayloadStore

if TYPE_CHECKING:
    from concurrent.futures import Future

    from taskmq.transports.encryption.cipher import Cipher

__all__ = ["Offload"]

logger = logging.getLogger("taskmq.payloads")

WRITES_AT_ONCE = 16
"""The most payloads of a batch that are being written or wait for a thread."""


class _Arguments(msgspec.Struct, frozen=True):
    """The offloaded fields of an envelope, unchanged."""

    args: msgspec.Raw
    kwargs: msgspec.Raw


_encode = msgspec.json.Encoder().encode
_decode_arguments = msgspec.json.Decoder(_Arguments).decode
_decode_references = msgspec.json.Decoder(list[Reference]).decode


class Offload:
    """An app's payload store and its size threshold.

    A payload is written before anything refers to it, and verified by its digest when read, so a
    reference gives the exact bytes or raises `PayloadLost`.
    """

    def __init__(
        self,
        open_store: Callable[[], PayloadStore],
        above: int | None,
        cipher: Cipher | None = None,
        runtime: HasConfig | None = None,
    ) -> None:
        """Payloads larger than ``above`` bytes are offloaded; with ``None`` they are only read.
        ``open_store`` is called on first use."""
        self.above = above
        self._cipher = cipher
        self._runtime = runtime
        self._open_store = open_store
        self._store: PayloadStore | None = None
        self._opening = SetupLock()

    @property
    def store(self) -> PayloadStore:
        """Raises `taskmq.errors.ConfigError`."""
        if self._store is None:
            with self._opening:
                if self._store is None:
                    self._store = self._open_store()
        return self._store

    # -- arguments -----------------------------------------------------------------------------

    @contextmanager
    def sending(self) -> Iterator[Callable[[Envelope], Envelope]]:
        """A `send` for a batch, which writes several payloads at a time. They are all stored when
        the block ends."""
        from taskmq.base.threads.store_threads import STORE_THREADS  # imported late, to save memory

        writes: deque[Future[None]] = deque()

        def wait(at_most: int) -> None:
            with long_wait():  # this may itself be one of those threads
                while len(writes) > at_most:
                    writes.popleft().result()

        def start(write: Callable[[], None]) -> None:
            if len(writes) >= WRITES_AT_ONCE:
                wait(WRITES_AT_ONCE // 2)
            writes.append(STORE_THREADS.submit(partial(copy_context().run, write)))

        yield partial(self.send, start=start)
        if writes:
            wait(0)

    def send(
        self,
        envelope: Envelope,
        start: Callable[[Callable[[], None]], None] = lambda write: write(),
    ) -> Envelope:
        """An envelope whose arguments are stored, if they are large.

        Raises `PayloadUnavailable`, and `EncodeError` for a job id that cannot be a name.
        """
        size = len(memoryview(envelope.args)) + len(memoryview(envelope.kwargs))
        if self.above is None or size <= self.above or envelope.codec == OFFLOADED:
            return envelope
        encoded = msgspec.structs.replace(envelope, fingerprint=None)
        mark = fingerprint(encoded).hex() if envelope.key is not None else ""
        data = self._encrypted(_encode(_Arguments(envelope.args, envelope.kwargs)))
        digest = hashlib.sha256(data).hexdigest()
        name = name_of(
            envelope.id, Kind.ARGUMENTS, digest, DEBOUNCED if is_debounced(envelope) else None
        )
        start(partial(call_in_job, partial(self.store.put, name, data), self._runtime))
        reference = Reference(
            name=name, size=len(data), sha256=digest, codec=envelope.codec, fingerprint=mark
        )
        return msgspec.structs.replace(
            envelope,
            codec=OFFLOADED,
            args=msgspec.Raw(_encode([reference])),
            kwargs=msgspec.Raw(b"{}"),
        )

    def fetch(self, envelope: Envelope) -> Envelope:
        """The envelope as it was before `send`. Raises `PayloadLost`, `PayloadUnavailable`, and
        `DecodeError` for an invalid reference."""
        reference = reference_of(envelope)
        try:
            arguments = _decode_arguments(self._get(reference))
        except msgspec.DecodeError as error:
            raise PayloadLost(f"payload {reference.name} holds no arguments: {error}") from None
        return msgspec.structs.replace(
            envelope, codec=reference.codec, args=arguments.args, kwargs=arguments.kwargs
        )

    def discard(self, envelope: Envelope) -> None:
        """Delete the payload of a job that was not stored."""
        try:
            self.store.delete([reference_of(envelope).name])
        except PayloadUnavailable as error:
            logger.debug("cannot delete an unused payload; the next sweep will: %s", error)

    # -- results -------------------------------------------------------------------------------

    def is_large(self, result: Payload | None) -> bool:
        return self.above is not None and result is not None and len(result.data) > self.above

    def send_result(self, job_id: str, payload: Payload, workflow: str | None = None) -> Payload:
        """A reference to a result, if that is large.

        If the payload store fails, the result stays in the job store: the task has run,
        and running it again would not help.
        """
        if not self.is_large(payload):
            return payload
        data = self._encrypted(payload.data)
        digest = hashlib.sha256(data).hexdigest()
        try:
            name = name_of(job_id, Kind.RESULT, digest, workflow)
            self.store.put(name, data)
        except (EncodeError, PayloadUnavailable) as error:
            logger.warning("the result of job %s stays in the job store: %s", job_id, error)
            return payload
        reference = Reference(name=name, size=len(data), sha256=digest, codec=payload.codec)
        return Payload(OFFLOADED, dump_reference(reference))

    def fetch_result(self, payload: Payload) -> Payload:
        """The result that a reference stands for. Raises as `fetch` does."""
        try:
            reference = load_reference(payload.data)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise DecodeError(f"invalid payload reference: {error}") from None
        return Payload(reference.codec, self._get(reference))

    # -- storage ------------------------------------------------------------------------------

    def _encrypted(self, data: bytes) -> bytes:
        """Names and digests are made from this, so that they say nothing about the content."""
        return data if self._cipher is None else self._cipher.encrypt(data)

    def _get(self, reference: Reference) -> bytes:
        if not is_name(reference.name):
            raise DecodeError(f"{reference.name!r} is not a valid payload name")
        data = call_in_job(partial(self.store.get, reference.name), self._runtime)
        if data is None:
            raise PayloadLost(
                f"payload {reference.name} ({reference.size:,} bytes) is not in the payload store",
                reason="payload_missing",
            )
        if len(data) != reference.size or hashlib.sha256(data).hexdigest() != reference.sha256:
            raise PayloadLost(
                f"payload {reference.name} is damaged: its size or SHA-256 differs "
                f"({len(data):,} bytes found, {reference.size:,} expected)"
            )
        if not data.startswith(CIPHERTEXT):
            return data
        if self._cipher is None or (plain := self._cipher.decrypt(data)) is None:
            raise DecryptionError
        return plain


def reference_of(envelope: Envelope) -> Reference:
    """Raises `DecodeError`."""
    try:
        (reference,) = _decode_references(envelope.args)
    except (msgspec.DecodeError, UnicodeDecodeError, ValueError) as error:
        raise DecodeError(f"invalid payload reference: {error}") from None
    return reference
