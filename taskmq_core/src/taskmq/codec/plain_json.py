"""Tell whether a value consists only of JSON's own types, without a walk in Python.

msgspec writes a ``Decimal``, an enum or an integer key as text and cannot be told to refuse them,
so its output does not show whether a value would change.
"""

from __future__ import annotations

import gc
import math
from collections.abc import Sequence
from typing import Any

__all__ = ["PLAIN_TYPES", "SCALARS", "is_plain"]

SCALARS: frozenset[type] = frozenset({str, int, float, bool, type(None)})
PLAIN_TYPES = SCALARS | {dict, list, tuple}
_is_float, _is_dict = float.__instancecheck__, dict.__instancecheck__


def is_plain(values: Sequence[Any], allowed: frozenset[type], *, may_have_nan: bool) -> bool:
    """Whether ``values`` have only the ``allowed`` types, text keys and finite numbers.

    Encode them first: that finds cycles, and NaN is possible only if ``null`` was written. The
    loop runs once for each level of nesting, and ``gc.get_referents`` lists the next level in C.
    """
    level = values
    while True:
        kinds = {*map(type, level)}
        if not kinds <= allowed:
            return False
        if may_have_nan and float in kinds and not math.isfinite(sum(filter(_is_float, level))):
            return False
        if kinds <= SCALARS:
            return True
        if dict in kinds:
            dicts = level if len(kinds) == 1 else [*filter(_is_dict, level)]
            inner = gc.get_referents(*dicts)
            # A dict refers to its values, and also to its keys unless all are exactly `str`.
            if len(inner) != sum(map(len, dicts)):
                return False
            if dicts is level:
                level = inner
                continue
        level = gc.get_referents(*level)
