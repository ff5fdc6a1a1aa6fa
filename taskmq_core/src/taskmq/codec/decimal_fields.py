"""Find the JSON numbers that an annotation declares as ``Decimal``, and keep their digits."""

from __future__ import annotations

import typing
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from taskmq.base.introspection.nested_hints import (
    alternatives,
    item_hints,
    json_fields,
    struct_tag,
    value_hints,
)

from .exact_numbers import ExactNumber

__all__ = ["has_decimal", "with_decimal_text"]

AMBIGUOUS = (float, str, Any, object)
"""Beside these in a union, a number stays a float: text would select another member."""


def has_decimal(hint: Any) -> bool:
    """Whether ``Decimal`` occurs anywhere in an annotation."""
    pending, seen = [hint], []
    while pending:
        for each in alternatives(pending.pop()):
            if each is Decimal:
                return True
            if each not in seen:
                seen.append(each)
                pending += [*typing.get_args(each), *json_fields(each).values()]
    return False


def with_decimal_text(value: Any, hints: Sequence[Any]) -> Any:
    """A JSON value in which the numbers that ``hints`` declare as ``Decimal`` are text, the form
    in which a Python producer sends them. Any other `ExactNumber` becomes a plain float."""
    kind = type(value)
    if kind not in (list, dict, float, ExactNumber):
        return value
    hints = [each for hint in hints for each in alternatives(hint)]
    if kind is list:
        return [
            with_decimal_text(item, [part for hint in hints for part in item_hints(hint, index)])
            for index, item in enumerate(value)
        ]
    if kind is dict:
        hints = [hint for hint in hints if _has_tag(value, hint)]
        return {
            key: with_decimal_text(item, [part for h in hints for part in value_hints(h, key)])
            for key, item in value.items()
        }
    if Decimal in hints and not any(each in hints for each in AMBIGUOUS):
        return value.text if kind is ExactNumber else repr(value)
    return float(value)


def _has_tag(value: dict[Any, Any], hint: Any) -> bool:
    """False if a discriminator in ``value`` selects another member of a union."""
    field, tag = struct_tag(typing.get_origin(hint) or hint)
    return value.get(field, tag) == tag and all(
        value[name] in typing.get_args(each)
        for name, each in json_fields(hint).items()
        if typing.get_origin(each) is typing.Literal and name in value
    )
