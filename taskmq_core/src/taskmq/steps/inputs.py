"""Describe a step's arguments or a loop's item, so that a replay can recognize them.

A description has only what is the same in every process: plain values, and an object's ``pk`` or
``id``. It never calls the application's code, which could query a database.
"""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import hashlib
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from functools import partial
from itertools import islice
from pathlib import PurePath
from types import BuiltinMethodType, FunctionType, MethodType
from typing import Any
from uuid import UUID

import msgspec

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.codec.standard_types import mapped_state

__all__ = ["bound_values", "describe", "digest", "digests", "split_digests"]

SCALARS = frozenset({float, bool, type(None)})
WITH_TEXT = (UUID, Decimal, *REAL_CLASSES.values(), PurePath, enum.Enum)
ROWS = (("sqlite3", "Row"), ("sqlalchemy.engine.row", "Row"))
ID_NAMES = ("pk", "id")
MAX_DEPTH, MAX_PARTS, MAX_TEXT = 3, 20, 1000
INT_RANGE = 2**128
"""Python refuses to print a very long integer."""
DIGEST_SIZE = 6


def bound_values(function: Callable[..., object]) -> Iterator[object]:
    """The values that a function gets without being passed them."""
    if isinstance(function, partial):
        yield from (*function.args, *function.keywords.values(), *bound_values(function.func))
    elif isinstance(function, FunctionType):
        yield from function.__defaults__ or ()
        for cell in function.__closure__ or ():
            with contextlib.suppress(ValueError):  # an empty cell
                if not issubclass(
                    type(cell.cell_contents), list | dict | set
                ):  # steps often fill them
                    yield cell.cell_contents
    elif isinstance(function, MethodType | BuiltinMethodType):
        yield function.__self__


def describe(value: Any, depth: int = MAX_DEPTH) -> object:
    """A copy of what identifies the value, in built-in types."""
    kind = type(value)  # `isinstance` would evaluate a lazy object
    if kind in SCALARS:
        return value
    if kind is int:
        return value % INT_RANGE
    if kind in (str, bytes):
        return (
            value if len(value) <= MAX_TEXT else (len(value), value[:MAX_TEXT], value[-MAX_TEXT:])
        )
    if issubclass(kind, WITH_TEXT):
        return str(value)
    if not depth:
        return None
    if issubclass(kind, list | tuple) or (kind.__module__, kind.__name__) in ROWS:
        parts = value
    else:
        fields = value if issubclass(kind, dict) else _fields_of(value)
        ids = [fields[name] for name in ID_NAMES if fields.get(name) is not None]
        parts = ids[:1] or fields.values()
    return [describe(each, depth - 1) for each in islice(parts, MAX_PARTS)]


def _fields_of(value: Any) -> dict[str, object]:
    kind = type(value)
    if issubclass(kind, msgspec.Struct):
        return msgspec.structs.asdict(value)
    try:
        fields: dict[str, Any] = object.__getattribute__(value, "__dict__")
    except AttributeError:
        fields = {}
    if (state := mapped_state(value)) is not None:  # SQLAlchemy removes the fields after a commit
        return {"pk": state.identity}
    if "_state" in fields and hasattr(kind, "_meta"):  # a Django model
        return {"pk": fields.get(kind._meta.pk.attname)}
    if dataclasses.is_dataclass(kind):
        return {each.name: getattr(value, each.name, None) for each in dataclasses.fields(kind)}
    is_pydantic = hasattr(kind, "model_dump")
    return fields if is_pydantic else {name: fields.get(name) for name in ID_NAMES}


def digest(job_id: str, description: object) -> bytes:
    """A short hash. The job's id keeps equal secrets from showing as equal hashes."""
    return hashlib.blake2b(repr((job_id, description)).encode(), digest_size=DIGEST_SIZE).digest()


def digests(job_id: str, values: Iterable[object], depth: int = MAX_DEPTH) -> bytes:
    """The hash of each value, since some arguments differ between runs and others do not."""
    return b"".join(digest(job_id, describe(each, depth)) for each in islice(values, MAX_PARTS))


def split_digests(data: bytes | None) -> set[tuple[int, bytes]]:
    """The hashes in a result of `digests`, with their positions."""
    data = data or b""
    return {
        (start, data[start : start + DIGEST_SIZE]) for start in range(0, len(data), DIGEST_SIZE)
    }
