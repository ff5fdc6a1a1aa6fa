"""Order the members of a set, whose own order differs between processes."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

__all__ = ["in_stable_order"]


def in_stable_order(members: Collection[Any]) -> list[Any]:
    """An order that is the same in every process, so that equal sets give equal text."""
    try:
        return sorted(members, key=lambda each: sorted(each) if type(each) is frozenset else each)
    except (TypeError, ArithmeticError):
        return sorted(members, key=repr)
