"""Tell SQL statements that may write from those that only read."""

from __future__ import annotations

import re

__all__ = ["may_write"]

_FLAGS = re.IGNORECASE | re.DOTALL
VERB = re.compile(r"(?:\s|\(|/\*.*?\*/|--[^\n]*\n)*(\w+)", _FLAGS)
QUERIES = frozenset({"select", "with", "values", "table"})
HARMLESS = frozenset(
    {"begin", "explain", "pragma", "release", "rollback", "savepoint", "set", "show"}
)
CHANGE = re.compile(r"\b(?:into|delete\s+from|update\s+[^;()]+?\sset)\b|;\s*\w", _FLAGS)
FROM = re.compile(r"\bfrom\b", _FLAGS)
_CALL = r"""(?!pg_(?!notify)|(?:count|generate_series|now|unnest|version)\b)[\w."]+\("""
SELECTED_CALL = re.compile(rf"\bselect\s+{_CALL}", _FLAGS)
CALL_AS_TABLE = re.compile(rf"\bfrom\s+{_CALL}", _FLAGS)


def may_write(statement: object) -> bool:
    """False only for a statement that is known to change no data. A query that is the call of a
    function counts as a write.

    >>> may_write("SELECT total FROM orders FOR UPDATE"), may_write("SELECT book_order(7)")
    (False, True)
    """
    if not isinstance(statement, str) or (found := VERB.match(statement)) is None:
        return True
    verb = found[1].lower()
    if verb not in QUERIES:
        return verb not in HARMLESS
    call = CALL_AS_TABLE if FROM.search(statement) else SELECTED_CALL
    return bool(CHANGE.search(statement) or call.search(statement))
