"""Encode a task's return value for its job's settlement.

The settlement can also carry the result backend's record from the task's process to the worker.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

import msgspec
from kombu.exceptions import EncodeError

from taskmq import TaskContext, errors
from taskmq.codec import FINITE, Payload
from taskmq_celery.codec import IGNORED, JsonCodec, StoredResult, codec_name

if TYPE_CHECKING:
    from taskmq_celery.engine_base import EngineBase

__all__ = [
    "CARRIER",
    "NO_RECORD",
    "BackendRecord",
    "ResultEncoder",
    "ResultSlot",
    "Unrecorded",
    "encode_result_meta",
    "pack",
    "unpack",
]

SCALARS = frozenset({str, int, bool, type(None)})
"""Types that every codec can encode. Not float: some codecs refuse NaN."""
PICKLE = codec_name("pickle")
CARRIER = "celery-backend-record"
"""The codec name of a result that carries a `BackendRecord`. It never reaches the store."""
MAX_CHILDREN = 32
"""A result that is delivered to other jobs lists at most so many children. The backend has all."""


class ResultEncoder:
    """Encodes the result of one delivery.

    ``is_optional`` tells whether the result backend has the only copy that is needed, and stores
    values that the job's codec cannot. The job then keeps a value only if it decodes unchanged.
    """

    def __init__(
        self, ctx: TaskContext, *, ignored: bool, is_optional: Callable[[], bool] = lambda: False
    ) -> None:
        self._is_optional = is_optional
        self._engine = cast("EngineBase", ctx.app)
        self._envelope = envelope = ctx.envelope
        self._is_wanted = envelope.feeds or (envelope.store_result and not ignored)
        self._checked: Payload | None = None

    def check(self, value: Any) -> Payload | None:
        """Fail the task before it is reported as a success, if its value cannot be stored. Returns
        the encoded value, if it had to be encoded for that.

        Raises `kombu.exceptions.EncodeError`, as Celery does.
        """
        if self._is_wanted and type(value) not in SCALARS:
            self._checked = self.encode(value, [])
        return self._checked

    def encode(self, value: Any, children: list[Any]) -> Payload | None:
        """The value with the results of the tasks that it called. Raises like `check`."""
        if not self._is_wanted:
            is_expected = self._envelope.store_result and self._envelope.workflow is None
            return IGNORED if is_expected else None
        if value is None and not children:
            return None
        if self._checked is not None and not children:
            return self._checked
        is_omitted = self._envelope.feeds and _count(children) > MAX_CHILDREN
        codec = self._codec()
        if codec != PICKLE and hasattr(value, "as_tuple") and hasattr(value, "id"):
            value = value.as_tuple()  # an AsyncResult or GroupResult
        is_optional = type(value) not in SCALARS and self._is_optional()
        try:
            payload: Payload = self._engine.codecs.encode(
                StoredResult(value, None if is_omitted else children) if children else value, codec
            )
        except errors.EncodeError as error:
            if is_optional:
                return IGNORED
            raise EncodeError(str(error.__cause__ or error)) from error
        return IGNORED if is_optional and not self._decodes_to(payload, value) else payload

    def _decodes_to(self, payload: Payload, value: Any) -> bool:
        try:
            return bool(self._engine.stored_result(payload).value == value)
        except Exception:  # a value's own comparison can raise anything
            return False

    def _codec(self) -> str:
        """A value that becomes the next task's argument is encoded like this task's arguments."""
        envelope = self._envelope
        return envelope.codec if envelope.feeds else self._engine.result_codec or envelope.codec


def _count(children: list[Any]) -> int:
    """Of results in their tuple form, with the members of groups."""
    return sum(1 + _count(members or []) for _, members in children)


class Unrecorded(Payload, frozen=True):
    """As a job's result: the store passes it to the job's dependents and keeps no record."""


NO_RECORD = Unrecorded(IGNORED.codec, IGNORED.data)
"""Compared by identity: there is nothing to pass on."""


class BackendRecord(msgspec.Struct, array_like=True, gc=False):
    """A key of a Redis result backend. Without a ``value``, the task's process has written it."""

    replaces_job: bool
    """Whether the job's own record can be deleted once the backend has this one."""
    db: int = 0
    key: bytes = b""
    value: bytes = b""
    expires: int = 0
    """Seconds; 0 for never."""


class ResultSlot(msgspec.Struct):
    """Where the tracer leaves a `BackendRecord` for the job's settlement."""

    shares_server: Callable[[Mapping[str, Any]], bool]
    may_wait: bool
    """Whether the result may be written after the tracer has returned."""
    is_transient: bool
    """Whether nothing needs the job's record after its success, except for its result."""
    record: BackendRecord | None = None


USUAL_FIELDS = frozenset(
    {"status", "result", "traceback", "children", "date_done", "task_id", "group_id", "parent_id"}
)


_encode_json = msgspec.json.Encoder().encode


_encode = msgspec.msgpack.Encoder().encode


_decode = msgspec.msgpack.Decoder(tuple[BackendRecord, Payload | None]).decode


def encode_result_meta(meta: dict[str, Any], result: Payload | None) -> bytes | None:
    """The usual record as kombu's JSON, reusing the ``result`` that is already encoded.

    ``None`` for any record that needs kombu's own encoder.
    """
    if meta["children"] or not USUAL_FIELDS.issuperset(meta) or not JsonCodec.is_registered():
        return None
    if result is not None:
        if result.codec != JsonCodec.name or result.data.startswith(b'{"__'):  # a wrapped value
            return None
        meta = {**meta, "result": msgspec.Raw(result.data)}
    elif type(meta["result"]) not in FINITE:
        return None
    if not FINITE.issuperset((type(meta.get("group_id")), type(meta.get("parent_id")))):
        return None
    try:
        data = _encode_json(meta)
    except ValueError:  # a lone surrogate
        return None
    return data if data.isascii() else None


def pack(record: BackendRecord, result: Payload | None) -> Payload:
    """A job's result together with the backend's record."""
    return Payload(CARRIER, _encode((record, result)))


def unpack(carrier: Payload) -> tuple[BackendRecord, Payload | None]:
    return _decode(carrier.data)
