"""A stream entry, and the JSON form in which a job's arguments carry it."""

from __future__ import annotations

import base64
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from taskmq.errors import TaskmqError
from taskmq.tasks.context import current_task

__all__ = [
    "ARGUMENT",
    "JSON_FIELDS",
    "PAYLOAD",
    "TRACE_FIELDS",
    "Entry",
    "RawEntry",
    "added_at",
    "bytes_of",
    "current_entry",
    "entry_of",
    "json_fields",
]

ARGUMENT = "stream_entry"
"""The keyword argument of a job that holds the undecoded entry."""
PAYLOAD = "payload"
TRACE_FIELDS = ("traceparent", "tracestate")
JSON_FIELDS = "taskmq_json"
"""In a flat entry whose text alone would be ambiguous: the list of the fields that hold JSON."""

RawEntry = Sequence[Any]
"""An entry as Redis sends it: its id, and a list of alternating field names and values."""


class Entry(msgspec.Struct, frozen=True):
    """An undecoded stream entry."""

    stream: str
    id: str
    fields: dict[str, bytes]


def current_entry() -> Entry:
    """The entry that the running handler was called for. Raises `TaskmqError` elsewhere."""
    context = current_task()
    stored = context.arguments[1].get(ARGUMENT)
    if stored is None:
        raise TaskmqError(f"job {context.id} of {context.task} did not come from a stream")
    return entry_of(stored)


def json_fields(raw: Sequence[bytes]) -> dict[str, Any]:
    """Fields as text. A value that is not UTF-8 becomes ``{"base64": ...}``."""
    try:
        if len(raw) == 2:  # the usual entry
            return {raw[0].decode(): raw[1].decode()}
        texts = map(bytes.decode, raw)
        return dict(zip(texts, texts))  # noqa: B905  # one iterator, and strict= is slow
    except UnicodeDecodeError:
        names = [name.decode(errors="backslashreplace") for name in raw[::2]]
        return dict(zip(names, map(_json_value, raw[1::2]), strict=True))


def _json_value(value: bytes) -> str | dict[str, str]:
    try:
        return value.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(value).decode()}


def bytes_of(value: str | Mapping[str, str]) -> bytes:
    """The original bytes of a value of `json_fields`."""
    return value.encode() if isinstance(value, str) else base64.b64decode(value["base64"])


def entry_of(stored: Mapping[str, Any]) -> Entry:
    """The entry in the value of a job's `ARGUMENT`."""
    fields = {name: bytes_of(value) for name, value in stored["fields"].items()}
    return Entry(stored["stream"], stored["id"], fields)


def added_at(entry_id: str) -> float:
    """When Redis added an entry, in epoch seconds, unless the producer chose the id."""
    return int(entry_id.partition("-")[0]) / 1000
