"""Make similar task messages for py-amqp, and encode their shared properties only once.

py-amqp's encoding of Celery's headers takes as long as the rest of a publish.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from functools import cache
from typing import Any

from amqp.basic_message import Message
from amqp.serialization import dumps

__all__ = ["MessageTemplate"]

FLAGS = 0xFE08
"""``content_type``, ``content_encoding``, ``headers``, ``delivery_mode``, ``priority``,
``correlation_id``, ``reply_to`` and ``app_id``."""
START = dumps("Bss", (FLAGS, "application/json", "utf-8"))
_length = struct.Struct(">I").pack
_integer = struct.Struct(">i").pack
_short_length = struct.Struct("B").pack


class MessageTemplate:
    """For JSON messages with these headers, and others of their own."""

    def __init__(self, headers: Mapping[str, Any], delivery_mode: int, priority: int) -> None:
        self._headers, self._delivery_mode, self._priority = headers, delivery_mode, priority
        self._fields = _fields_of(headers)
        self._numbers = dumps("oo", (delivery_mode, priority))

    def message(
        self, body: bytes, headers: Mapping[str, Any], task_id: str, reply_to: str, app_id: str
    ) -> Message:
        """Raises the errors of py-amqp's encoding. The message must not be changed."""
        message = _EncodedMessage(
            body,
            content_type="application/json",
            content_encoding="utf-8",
            application_headers={**self._headers, **headers},
            delivery_mode=self._delivery_mode,
            priority=self._priority,
            correlation_id=task_id,
            reply_to=reply_to,
            app_id=app_id,
        )
        table = b"".join([self._fields, *map(_field, headers, headers.values())])
        strings = b"".join(map(_short_string, (task_id, reply_to, app_id)))
        message.encoded = b"".join((START, _length(len(table)), table, self._numbers, strings))
        return message


class _EncodedMessage(Message):  # type: ignore[misc]  # py-amqp has no annotations
    encoded: bytes

    def _serialize_properties(self) -> bytes:
        return self.encoded


def _fields_of(headers: Mapping[str, Any]) -> bytes:
    """A table without its length."""
    table: bytes = dumps("F", (headers,))
    return table[4:]


def _field(name: str, value: object) -> bytes:
    if type(value) is str:
        data = value.encode()
        return _name(name) + b"S" + _length(len(data)) + data
    if type(value) is int and abs(value) < 2**31:
        return _name(name) + b"I" + _integer(value)
    return _name(name) + b"V" if value is None else _fields_of({name: value})


def _short_string(text: str) -> bytes:
    data = text.encode()
    return _short_length(len(data)) + data


_name = cache(_short_string)
