"""Read and write JSON without rounding its numbers to floats."""

from __future__ import annotations

import json
import re
import secrets
from contextlib import suppress
from decimal import Decimal
from typing import Any

__all__ = ["MAX_DEPTH", "ExactNumber", "dump_exact", "load_exact", "load_input", "parse_number"]

MAX_DEPTH = 200
"""Levels of lists and objects in input. Masking and encoding recurse once or more for each."""


class ExactNumber(float):
    """A float that remembers the JSON text that it cannot reproduce, such as ``19.90``."""

    __slots__ = ("text",)
    text: str


def parse_number(text: str) -> float:
    """A plain float if that keeps the digits and the scale, otherwise an `ExactNumber`."""
    rounded = float(text)
    with suppress(ArithmeticError):  # an exponent that is too large for a Decimal
        if repr(rounded) == text or Decimal(repr(rounded)).as_tuple() == Decimal(text).as_tuple():
            return rounded
    number = ExactNumber(rounded)
    number.text = text
    return number


def load_exact(text: str | bytes) -> Any:
    """``json.loads`` with `parse_number`."""
    return json.loads(text, parse_float=parse_number)


def load_input(text: str | bytes) -> Any:
    """`load_exact` for a request or a command line. Raises ``ValueError``, also if the value is
    nested too deeply."""
    with suppress(RecursionError):
        level = [value := load_exact(text)]
        for _ in range(MAX_DEPTH + 1):
            level = [each for each in level if isinstance(each, (list, dict))]
            if not level:
                return value
            level = [
                item for each in level for item in (each.values() if type(each) is dict else each)
            ]
    raise ValueError(f"it is nested more than {MAX_DEPTH} levels deep")


def dump_exact(value: Any, **options: Any) -> str:
    """``json.dumps`` that writes the text of each `ExactNumber`."""
    marker = secrets.token_hex(16)  # The standard encoder has no hook for floats.

    def marked(item: Any) -> Any:
        if isinstance(item, dict):
            return dict(zip(item, map(marked, item.values()), strict=True))
        if isinstance(item, (list, tuple)):
            return list(map(marked, item))
        return marker + item.text if type(item) is ExactNumber else item

    return re.sub(f'"{marker}([^"]+)"', r"\1", json.dumps(marked(value), **options))
