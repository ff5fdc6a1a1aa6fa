"""Encode and decode the values that steps, cursors and signals store."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from taskmq.codec import Payload
from taskmq.codec.argument_conversion import convert
from taskmq.errors import EncodeError, MessageTooLarge
from taskmq.jobs.value_checks import UNANNOTATED_RESULT, ValueCheck

if TYPE_CHECKING:
    from .protocols import StepRuntime

__all__ = ["decode_value", "encode_value", "within_limit"]


def encode_value(
    runtime: StepRuntime, what: str, value: object, *, hint: object = None, codec: str | None = None
) -> Payload:
    """Encode a value that `decode_value` restores. ``hint`` is the `ValueCheck` of the function
    that returned it, if any. Raises `EncodeError`."""
    check = hint if isinstance(hint, ValueCheck) else UNANNOTATED_RESULT
    try:
        return check.encode(value, runtime.codecs, codec)
    except EncodeError as error:
        raise EncodeError(f"cannot store {what}: {error}") from error


def within_limit(runtime: StepRuntime, job_id: str, what: str, payload: Payload) -> Payload:
    """The payload, or a reference to it if it is offloaded. Raises `MessageTooLarge`."""
    if runtime.offload is not None and runtime.offload.above is not None:
        return runtime.offload.send_result(job_id, payload)
    limit = runtime.config.max_message_bytes
    if len(payload.data) > limit:
        raise MessageTooLarge(
            f"{what} is {len(payload.data):,} bytes, over the limit of {limit:,} "
            "(max_message_bytes); store a reference to the data, or set payload_store and "
            "offload_above"
        )
    return payload


def decode_value(runtime: StepRuntime, payload: Payload | None, hint: object = None) -> Any:
    """A stored value. ``hint`` is a type or a `ValueCheck`. Raises `DecodeError` and
    `PayloadUnavailable`."""
    if payload is None:
        return None
    value = runtime.codecs.decode(payload)
    if isinstance(hint, ValueCheck):
        return hint.restore(value)
    return value if hint is None else convert(value, hint, runtime.codecs.adapters)
