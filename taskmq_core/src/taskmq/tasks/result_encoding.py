"""Encode what a job reports: its result, and the chunks of its output."""

from __future__ import annotations

from functools import partial

import msgspec

from taskmq.base.text import storable
from taskmq.codec import TAGGED, CodecRegistry, Payload, is_built_in
from taskmq.codec.typed_values import HANDLE, UNSTORABLE, Tag
from taskmq.errors import EncodeError
from taskmq.jobs.failures import MAX_MESSAGE
from taskmq.jobs.value_checks import UNANNOTATED_RESULT, ValueCheck
from taskmq.steps.handles import HandleCodec, has_handles, without_handles

__all__ = ["encode_result", "unstorable"]


def encode_result(
    value: object,
    codecs: CodecRegistry,
    handles: HandleCodec,
    check: ValueCheck = UNANNOTATED_RESULT,
    codec: str | None = None,
    *,
    is_input: bool = False,
) -> Payload:
    """`ValueCheck.encode` for a value that may have handles. Raises `EncodeError`."""
    try:
        return check.encode(value, codecs, codec, is_input=is_input)
    except EncodeError:
        if not (is_built_in(codec) and has_handles(handles, value)):  # another may be a cipher
            raise
    tagged = without_handles(handles, value, partial(Tag, HANDLE))
    return UNANNOTATED_RESULT.encode(tagged, codecs, None)


def unstorable(reason: str) -> Payload:
    """What is stored in place of a value. Decoding it raises `UnstorableResult` with this text."""
    tag = Tag(UNSTORABLE, storable(reason, MAX_MESSAGE))
    return Payload(TAGGED, msgspec.json.encode(tag.as_dict()))
