"""Envelope v1: the JSON wire format of a job.

The store keeps a job's changing fields (state, attempt, deliveries) separately, so the envelope
remains the bytes that the producer wrote. Arguments stay encoded until the executor needs them.
``docs/reference/envelope.md`` lists the fields.
"""

from __future__ import annotations

import base64
import contextlib
import hashlib
from collections.abc import Sequence
from typing import Any, Literal

import msgspec

from taskmq.codec import JSON, CodecRegistry, Payload, refuse_non_finite
from taskmq.codec.payload_references import OFFLOADED, Reference
from taskmq.errors import (
    DecodeError,
    EncodeError,
    MalformedEnvelope,
    MessageError,
    MessageTooLarge,
    UnsupportedVersion,
)

from .limits import Capacity, Fair, Limit, Unique

__all__ = [
    "DAY",
    "NOT_KEPT",
    "OWN",
    "SHORTENED",
    "TIME_LIMIT_MARKER",
    "VERSION",
    "AckPolicy",
    "Dependency",
    "Envelope",
    "PendingRules",
    "RunIf",
    "Sealed",
    "decode_arguments",
    "embed",
    "extract",
    "fingerprint",
    "has_arguments",
    "has_keys",
    "is_debounced",
    "load",
    "seal",
    "seal_alike",
    "try_load",
    "without_arguments",
]

VERSION = 1
DAY = 86_400.0
"""Lifetime of keys and results unless set. One object: msgspec omits a default by identity."""

AckPolicy = Literal["on_success", "on_receipt", "on_completion"]
"""When a job is acknowledged. ``on_success`` (default): after it succeeds, so it runs at least
once. ``on_receipt``: when a worker takes it, so it runs at most once. ``on_completion``: after it
runs, with any outcome and no retry."""


RunIf = Literal["succeeded", "failed", "finished"]
"""When a job with dependencies runs. ``succeeded`` (default): after all succeed; it is SKIPPED as
soon as one does not. ``failed``: after all finish, if at least one did not succeed. ``finished``:
after all finish, with any outcome."""


class Dependency(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job that this one waits for, and where its result goes.

    ``into`` is a position among the arguments (the result is inserted there, counted in the final
    argument list), a keyword, or ``None`` for order alone. Dependencies that share ``into`` and
    set ``collect`` arrive as one list in declared order.
    """

    job: str
    into: int | str | None = None
    collect: bool = False


class PendingRules(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a worker must know of a call by name to apply its task's rules."""

    own_options: tuple[str, ...] = ()
    """The options that the call has set, which override those of the task."""
    scope_headers: tuple[str, ...] = ()


class Envelope(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """One job as it is stored and sent. Instants are epoch seconds, durations seconds."""

    v: int
    id: str
    task: str
    queue: str
    args: msgspec.Raw = msgspec.Raw(b"[]")
    kwargs: msgspec.Raw = msgspec.Raw(b"{}")
    codec: str = "json"
    priority: int = 0
    eta: float | None = None
    expires_at: float | None = None
    timeout: float | None = None
    hard_timeout: float | None = None
    ack: AckPolicy = "on_success"
    max_attempts: int | None = None
    max_deliveries: int = 5
    key: str | None = None
    key_ttl: float = DAY
    fingerprint: str | None = None
    """In hex, if the encoded arguments do not determine it; see the function `fingerprint`."""
    store_result: bool = True
    result_ttl: float = DAY
    feeds: bool = False
    after: tuple[Dependency, ...] = ()
    run_if: RunIf = "succeeded"
    takes_results: bool = True
    """False if the job reads no result of its dependencies, so that none need be delivered."""
    workflow: str | None = None
    fail_fast: bool = False
    limits: tuple[Limit, ...] = ()
    fair: Fair | None = None
    unique: Unique | None = None
    dedup: str | None = None
    dedup_ttl: float = DAY
    compression: str | None = None
    """How `seal` compresses the arguments. `load` expands them, so they are never compressed
    here."""
    trace: dict[str, str] = {}
    headers: dict[str, Any] = {}
    enqueued_at: float = 0.0
    sent_at: float | None = None
    """For a job that came in a broker's message: when that was sent, or 0 if it is unknown.
    ``enqueued_at`` is then the time at which the message was read."""
    generation: str | None = None
    """For a job that has taken a revoked job's id: a unique value that tells the two apart."""
    pending_rules: PendingRules | None = None
    """Set if the job was called by name, and may lack rules of its task. A worker adds them."""


OWN = ("id", "args", "kwargs", "codec", "fingerprint", "after", "feeds", "enqueued_at")
"""The fields in which an envelope may differ from its pattern."""
NOT_KEPT = msgspec.Raw(b"null")
SHORTENED = "shortened"
"""The codec of JSON arguments that were shortened for display. Nothing decodes them for a run."""
BYTES_PER_DEPENDENCY = 80
"""The size allowance per dependency, so that dependencies do not count towards the size limit."""


class _Version(msgspec.Struct):
    v: int


class Sealed(msgspec.Struct, frozen=True, gc=False):
    """An envelope with its encoded bytes, ready to store. ``capacity`` is its queue's limit.

    Jobs of a batch can share one ``pattern`` object, from which they differ only in the `OWN`
    fields, so a store can process the other fields once.
    """

    envelope: Envelope
    data: bytes
    capacity: Capacity | None = None
    pattern: Envelope | None = None


_encode = msgspec.json.Encoder().encode
_encode_lines = msgspec.json.Encoder().encode_lines
_decode = msgspec.json.Decoder(Envelope).decode
_decode_version = msgspec.json.Decoder(_Version).decode
_decode_text = msgspec.json.Decoder(str).decode
_decode_references = msgspec.json.Decoder(list[Reference]).decode
_decode_pair = msgspec.json.Decoder(tuple[msgspec.Raw, msgspec.Raw]).decode
_decode_any = msgspec.json.Decoder().decode
_encode_sorted = msgspec.json.Encoder(order="deterministic").encode


def seal(
    envelope: Envelope,
    limit: int,
    capacity: Capacity | None = None,
    pattern: Envelope | None = None,
) -> Sealed:
    """Encode an envelope. ``capacity`` and ``pattern`` as in `Sealed`.

    Raises `MessageTooLarge` over ``limit`` bytes, dependencies aside, and `EncodeError` if
    ``headers`` are not valid JSON or a string is not valid Unicode.
    """
    try:
        data = _encode(envelope if envelope.compression is None else _compressed(envelope))
        if envelope.headers and b"null" in data:  # which is how msgspec writes NaN
            refuse_non_finite(envelope.headers)
    except (ImportError, TypeError, ValueError, OverflowError, RecursionError) as error:
        raise EncodeError(f"cannot encode a job of {envelope.task!r}: {error}") from None
    if len(data) > limit + BYTES_PER_DEPENDENCY * len(envelope.after):
        raise MessageTooLarge(
            f"job of task {envelope.task!r} is {len(data):,} bytes, over the limit of {limit:,} "
            "(max_message_bytes); pass a reference to the data instead of the data"
        )
    return Sealed(envelope, data, capacity, pattern if envelope.compression is None else None)


def seal_alike(
    envelopes: Sequence[Envelope], limit: int, pattern: Envelope, capacity: Capacity | None
) -> list[Sealed]:
    """`seal` envelopes that share a pattern, in one encoder call."""
    if pattern.compression is not None:
        return [seal(each, limit, capacity) for each in envelopes]
    try:
        lines = _encode_lines(envelopes).split(b"\n")[:-1]
        if pattern.headers:
            refuse_non_finite(pattern.headers)
    except (EncodeError, TypeError, ValueError, OverflowError, RecursionError):
        lines = []  # `seal` below reports the failing envelope
    if len(lines) != len(envelopes) or max(map(len, lines), default=0) > limit:
        lines = [seal(each, limit).data for each in envelopes]
    return [
        Sealed(envelope, data, capacity, pattern)
        for envelope, data in zip(envelopes, lines, strict=True)
    ]


def without_arguments(envelope: Envelope) -> Envelope:
    """For a dead letter whose arguments are too large to keep."""
    return msgspec.structs.replace(envelope, args=NOT_KEPT, kwargs=NOT_KEPT)


def has_arguments(envelope: Envelope) -> bool:
    """False after `without_arguments`, and for shortened arguments."""
    return envelope.args != NOT_KEPT and envelope.codec != SHORTENED


def decode_arguments(envelope: Envelope, codecs: CodecRegistry) -> tuple[list[Any], dict[str, Any]]:
    """The arguments of an envelope that is not offloaded. Raises `DecodeError`."""
    if envelope.codec == JSON:  # fast path for the common case; same result as below
        load_json = codecs.load_json
        args, kwargs = load_json(bytes(envelope.args)), load_json(bytes(envelope.kwargs))
        if type(args) is list and type(kwargs) is dict:
            return args, kwargs
    if not has_arguments(envelope):
        raise DecodeError("the arguments were too large to keep with the dead letter")
    codec, decode = envelope.codec, codecs.decode
    is_json = codecs.is_json(codec)
    try:
        args = decode(extract(envelope.args, codec, is_json=is_json))
        kwargs = decode(extract(envelope.kwargs, codec, is_json=is_json))
    except MalformedEnvelope as error:
        raise DecodeError(str(error)) from None
    if not isinstance(args, (list, tuple)) or not isinstance(kwargs, dict):
        raise DecodeError("the decoded arguments are not a list and a dict")
    return list(args), kwargs


def has_keys(envelope: Envelope) -> bool:
    """Whether the store compares any key of this job with those of others."""
    return envelope.key is not None or bool(envelope.unique or envelope.limits or envelope.fair)


def is_debounced(envelope: Envelope) -> bool:
    """Whether the envelope may replace that of a waiting job."""
    return envelope.unique is not None and envelope.unique.debounce


def fingerprint(envelope: Envelope) -> bytes:
    """A 16-byte hash of the task and its arguments, to detect idempotency key conflicts.

    The order of keywords and dict keys does not matter. A call with a set carries the fingerprint
    of its sorted form. For offloaded arguments, the reference holds the original fingerprint.
    """
    if envelope.fingerprint is not None:
        with contextlib.suppress(ValueError):
            return bytes.fromhex(envelope.fingerprint)
    if envelope.codec == OFFLOADED:
        with contextlib.suppress(msgspec.DecodeError, UnicodeDecodeError, ValueError):
            (reference,) = _decode_references(envelope.args)
            if reference.fingerprint:
                return bytes.fromhex(reference.fingerprint)
    sorted_ = [_encode_sorted(_decode_any(field)) for field in (envelope.args, envelope.kwargs)]
    parts = (envelope.task.encode(), envelope.codec.encode(), *sorted_)
    digest = hashlib.blake2b(digest_size=16)
    for part in parts:
        digest.update(b"%d:" % len(part))
        digest.update(part)
    return digest.digest()


def load(data: bytes) -> Envelope:
    """Read an envelope; its arguments stay encoded.

    Raises `UnsupportedVersion` for another protocol version and `MalformedEnvelope` for bytes that
    are not an envelope. Unknown fields are ignored: version 1 may gain fields.
    """
    try:
        envelope = _decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        _check_version(data)
        raise MalformedEnvelope(f"not a version {VERSION} envelope: {error}") from None
    if envelope.v != VERSION:
        raise UnsupportedVersion(f"envelope version {envelope.v}; this worker reads {VERSION}")
    return envelope if envelope.compression is None else _expanded(envelope)


def try_load(data: bytes) -> Envelope | None:
    """`load`, or ``None`` if the envelope is unreadable or was deleted when its job succeeded."""
    try:
        return load(data)
    except MessageError:
        return None


def _compressed(envelope: Envelope) -> Envelope:
    """With both kinds of arguments compressed into ``args``, if that makes them smaller."""
    from taskmq.codec.compression import MAX_EXPANDED_BYTES, compress

    plain = _encode((envelope.args, envelope.kwargs))
    if envelope.compression is None or len(plain) > MAX_EXPANDED_BYTES:
        return envelope
    packed = embed(compress(envelope.compression, plain), is_json=False)
    if len(memoryview(packed)) + len(b"null") >= len(plain):
        return envelope
    return msgspec.structs.replace(envelope, args=packed, kwargs=NOT_KEPT)


def _expanded(envelope: Envelope) -> Envelope:
    from taskmq.codec.compression import decompress

    if envelope.compression is None or envelope.kwargs != NOT_KEPT or not has_arguments(envelope):
        return envelope
    try:
        packed = extract(envelope.args, envelope.codec, is_json=False).data
        args, kwargs = _decode_pair(decompress(envelope.compression, packed))
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise MalformedEnvelope(f"cannot decompress the arguments: {error}") from None
    return msgspec.structs.replace(envelope, args=args, kwargs=kwargs)


Limits = tuple[float | None, float | None]
"""``timeout`` and ``hard_timeout``, seconds."""
TIME_LIMIT_MARKER = b'timeout"'
"""Present in every envelope with a time limit, so most others need no decoding."""


class _Limits(msgspec.Struct):
    task: str = ""
    timeout: float | None = None
    hard_timeout: float | None = None


_decode_limits = msgspec.json.Decoder(_Limits).decode


def limits_of(data: bytes) -> tuple[str, Limits]:
    """The task name and time limits of an envelope; empty values if it is malformed."""
    try:
        found = _decode_limits(data)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return "", (None, None)
    return found.task, (found.timeout, found.hard_timeout)


def limited(data: bytes, limits: Limits) -> bytes:
    """An envelope with these limits. Raises as `load` does."""
    timeout, hard_timeout = limits
    changes = {"timeout": timeout, "hard_timeout": hard_timeout}
    return _encode(msgspec.structs.replace(load(data), **changes))


def _check_version(data: bytes) -> None:
    try:
        version = _decode_version(data).v
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return
    if version != VERSION:
        raise UnsupportedVersion(f"envelope version {version}; this worker reads {VERSION}")


def embed(data: bytes, *, is_json: bool) -> msgspec.Raw:
    """Codec output as an envelope field: JSON text as it is, other bytes as base64."""
    return msgspec.Raw(data if is_json else b'"' + base64.b64encode(data) + b'"')


def extract(field: msgspec.Raw, codec: str, *, is_json: bool) -> Payload:
    """The inverse of `embed`. Raises `MalformedEnvelope` if the field is not base64."""
    if is_json:
        return Payload(codec, bytes(field))
    try:
        return Payload(codec, base64.b64decode(_decode_text(field), validate=True))
    except (msgspec.DecodeError, ValueError) as error:
        raise MalformedEnvelope(f"field is not base64: {error}") from None
