"""Keep the text of a failure out of the store if the app's serializer hides its data.

An exception's message, arguments and traceback hold users' data. With an encrypting serializer, the
stored `Failure` has only the exception's type, and the rest in encoded form as its one argument.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable

from kombu.serialization import registry
from msgspec.structs import replace

from taskmq.records import Failure

from .codec import KombuCodec

__all__ = ["decode_failure", "encode_failure", "hiding_serializer"]

PREFIX = "taskmq-encoded:"
PROBE = "ReadableText"


def hiding_serializer(serializers: Iterable[str | None]) -> str | None:
    """The first of these serializers whose output does not show the text that it was given."""
    names = (registry.type_to_name.get(each, each) for each in serializers if each)
    return next((name for name in names if name in registry.name_to_type and _hides(name)), None)


def _hides(serializer: str) -> bool:
    if serializer == "auth":  # it signs, and its base64 hides nothing
        return False
    try:
        return PROBE.encode() not in KombuCodec(serializer, ()).encode([PROBE])
    except Exception:  # it may have lost its key
        return True


def encode_failure(failure: Failure, serializer: str) -> Failure:
    """The failure with its text encoded. The text is left out if the serializer fails."""
    message = f"the text is encoded with the serializer {serializer!r}"
    try:
        data = KombuCodec(serializer, ()).encode(
            [failure.message, failure.traceback, *failure.args]
        )
    except Exception as error:  # serializers can raise anything
        message = f"the serializer {serializer!r} could not encode the text: {type(error).__name__}"
        return replace(failure, message=message, traceback="", args=())
    encoded = f"{PREFIX}{serializer}:{base64.b64encode(data).decode()}"
    return replace(failure, message=message, traceback="", args=(encoded,))


def decode_failure(failure: Failure, accept: Iterable[str]) -> Failure:
    """Undo `encode_failure`. Without the serializer or its key, the text stays hidden."""
    if len(failure.args) != 1 or not failure.args[0].startswith(PREFIX):
        return failure
    serializer, _, text = failure.args[0].removeprefix(PREFIX).rpartition(":")
    try:
        decoded = KombuCodec(serializer, tuple(accept)).decode(base64.b64decode(text))
        message, traceback, *args = map(str, decoded)
    except Exception:  # serializers can raise anything
        return replace(failure, args=())
    return replace(failure, message=message, traceback=traceback, args=tuple(args))
