"""Store an exception's arguments as text from which `taskmq.compat.exceptions` restores them."""

from __future__ import annotations

import datetime
from contextlib import suppress
from decimal import Decimal
from typing import Any
from uuid import UUID

from msgspec.structs import replace

from taskmq.base.text import storable
from taskmq.jobs.failures import MAX_ARGUMENTS, describe
from taskmq.records import Failure

__all__ = ["describe_with_values"]

MAX_CHARACTERS = 256 * 1024
"""For all arguments together. Beyond it, containers keep their type and end in `OMITTED`."""
MAX_DEPTH = 50
OMITTED = "…"
KEPT = (type(None), bool, bytes, Decimal, UUID)


def describe_with_values(error: BaseException) -> Failure:
    """Like `describe`, but long and nested arguments keep their types."""
    failure, literals = describe(error), _Literals()
    with suppress(Exception):  # A `__repr__` or an iterator of the program has failed.
        args = [
            repr(literals.of(value, 0)) if isinstance(value, str | dict | list | tuple) else text
            for value, text in zip(error.args[:MAX_ARGUMENTS], failure.args, strict=True)
        ]
        return replace(failure, args=tuple(args))
    return failure


class _Literals:
    """Copies values into plain types, as Celery's JSON does, within one size limit."""

    def __init__(self) -> None:
        self._left = MAX_CHARACTERS

    def of(self, value: Any, depth: int) -> Any:
        self._left -= 2  # brackets, or a separator
        if depth > MAX_DEPTH:
            return OMITTED
        if isinstance(value, dict):
            entries: dict[Any, Any] = {}
            for key, each in value.items():
                if self._left <= 0:
                    return entries | {OMITTED: OMITTED}
                plain_key = self._scalar(key)
                entries[plain_key] = self.of(each, depth + 1)
            return entries
        if isinstance(value, list | tuple):
            items = []
            for each in value:
                if self._left <= 0:
                    items.append(OMITTED)
                    break
                items.append(self.of(each, depth + 1))
            return items if isinstance(value, list) else tuple(items)
        return self._scalar(value)

    def _scalar(self, value: Any) -> Any:
        if isinstance(value, datetime.datetime) and (offset := value.utcoffset()) is not None:
            value = value.replace(tzinfo=datetime.timezone(offset))
        elif isinstance(value, str):
            value = str.__str__(value)
        elif not isinstance(value, (*KEPT, datetime.date, datetime.time)):
            number = next((kind for kind in (int, float) if isinstance(value, kind)), None)
            value = repr(value) if number is None else number(value)
        limit = max(self._left, 200)
        if isinstance(value, str | bytes) and len(value) > limit:
            value = storable(value, limit) if isinstance(value, str) else value[:limit]
        self._left -= len(repr(value))
        return value
