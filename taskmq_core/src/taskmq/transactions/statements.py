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
CHANGE = re.compile(r"\b(?:into|delete\s+from|update\s+[^;()]+?\sset)\b", _FLAGS)
SECOND_STATEMENT = re.compile(r";\s*\w")
FROM = re.compile(r"\bfrom\b", _FLAGS)
PARENTHESES = re.compile(r"\([^()]*\)")
_READING = (
    "all|case|cast|coalesce|count|distinct|exists|generate_series|lateral|not|now|unnest|version"
)
_CALL = rf"""(?!pg_(?!notify)|(?:{_READING})\b)[\w."]+\s*\("""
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
    if SECOND_STATEMENT.search(statement):
        return True
    if verb not in QUERIES:
        return verb not in HARMLESS
    if CHANGE.search(statement) or CALL_AS_TABLE.search(statement):
        return True
    return SELECTED_CALL.match(statement, found.start(1)) is not None and not _has_from(statement)


def _has_from(statement: str) -> bool:
    """Whether the outermost query reads a table."""
    removed = 1
    while removed:
        statement, removed = PARENTHESES.subn("", statement)
    return FROM.search(statement) is not None
