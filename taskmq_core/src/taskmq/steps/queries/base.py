"""Keyset pagination, apart from the library that builds the statements."""

from __future__ import annotations

import enum
import operator
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from functools import reduce
from typing import Any, Literal, NamedTuple, NoReturn, TypeVar

from taskmq.steps.cursors import is_storable
from taskmq.transport.to_thread import in_job_thread

__all__ = ["PAGE_SIZE", "Comparison", "Key", "Query", "Row", "SortColumn"]

T = TypeVar("T")
Key = tuple[object, ...]
Comparison = Literal["gt", "lt", "exact", "isnull"]
PAGE_SIZE = 1000
ID_BATCH = 100
"""Primary keys in one condition. SQLite limits the depth of an expression."""


class SortColumn(NamedTuple):
    name: str
    """Tells whether a deployment has changed the order."""
    is_descending: bool
    has_nulls_last: bool


class Row(NamedTuple):
    """An item, and its values of the sort columns."""

    item: Any
    key: Key


class Query(ABC):
    """Reads the rows after a key. Its methods block.

    A query that is sorted by its primary key alone is read in pages. Any other is read at once,
    because the loop may change the columns that it is sorted by.
    """

    columns: Sequence[SortColumn] = ()
    """The query's order and then the primary key. Empty if the rows have no key."""
    id_size = 1
    """How many of the last columns are the primary key."""
    has_joins = False
    """Whether a row may span several of the result, which a page would cut."""
    is_async = False
    """Whether its methods work only through `run`."""
    session: Any = None
    """The SQLAlchemy session or connection that it reads on."""
    offset = 0
    limit: int | None = None

    ids: Sequence[Key] | None = None
    """The primary keys of all rows, after they were read at once."""

    _is_exhausted = False
    _is_by_key = False
    _after: Key | None = None
    _last: Key | None = None
    _remaining: Sequence[Key] | None = None

    def resume(self, after: Key | None, count: int, ids: Sequence[Key] | None = None) -> None:
        """Read by key: the rows after this one, of which ``count`` came before. ``ids`` are those
        of the first run, and keep its order even if the loop has changed the sort columns."""
        self._is_by_key, self._after = True, after
        if ids is not None:
            self._remaining = ids if after is None else ids[ids.index(after[-self.id_size :]) + 1 :]
        elif self.limit is not None:
            self.limit = max(0, self.limit - count)

    def next_page(self) -> list[Row]:
        """The next rows; none at the end."""
        if self._remaining is not None:
            return self._next_remaining(self._remaining)
        if self._is_exhausted or self.limit == 0:
            return []
        self._is_exhausted = True
        if not self._is_by_key:
            return [Row(item, ()) for item in self.fetch_all()]
        condition = None if self._after is None else self._beyond(self._after)
        if self._last is not None:
            condition &= ~self._beyond(self._last)
        size, is_paged = self.limit, len(self.columns) == self.id_size and not self.has_joins
        if is_paged:
            size = PAGE_SIZE if size is None else min(size, PAGE_SIZE)
        rows = self.fetch(condition, self.offset if self._after is None else 0, size)
        if len(rows) == size != self.limit:
            self._is_exhausted = False
            self.resume(rows[-1].key, len(rows))
            self._last = self._last or self.last_key()  # the loop may insert rows that match
        distinct: dict[Key, Row] = {}  # a join may repeat a row
        for row in rows:
            distinct.setdefault(self.id_of(row), row)
        if not is_paged and self._after is None:
            self.ids = list(distinct)
        return list(distinct.values())

    def _next_remaining(self, ids: Sequence[Key]) -> list[Row]:
        for start in range(0, len(ids), ID_BATCH):
            end = start + ID_BATCH
            if rows := self._with_ids(ids[start:end], self._fetch_where):
                self._remaining = ids[end:]
                return rows
        return []

    def reload(self, ids: Sequence[Key]) -> list[Row]:
        """The rows with these primary keys that still exist, whether or not they match."""
        batches = (ids[start : start + ID_BATCH] for start in range(0, len(ids), ID_BATCH))
        rows: list[Row] = []
        for batch in batches:
            rows += (found := self._with_ids(batch, self._fetch_where))
            if missing := list(set(batch) - set(map(self.id_of, found))):
                rows += self._with_ids(missing, self.fetch_unfiltered)
        return rows

    def _fetch_where(self, condition: Any) -> list[Row]:
        return self.fetch(condition, 0, None)

    def _with_ids(self, ids: Sequence[Key], fetch: Callable[[Any], list[Row]]) -> list[Row]:
        first = len(self.columns) - self.id_size
        matches = (
            reduce(operator.and_, (self._equal(first + n, part) for n, part in enumerate(each)))
            for each in ids
        )
        found = {self.id_of(row): row for row in fetch(reduce(operator.or_, matches))}
        return [found[each] for each in ids if each in found]

    def id_of(self, row: Row) -> Key:
        return row.key[-self.id_size :]

    def _beyond(self, key: Key) -> Any:
        """The condition for the rows that sort after a key."""
        condition = None
        for index in reversed(range(len(key))):
            column, value = self.columns[index], key[index]
            cases = [] if condition is None else [self._equal(index, value) & condition]
            if value is not None:
                cases.append(self.compare(index, "lt" if column.is_descending else "gt", value))
            is_id = index >= len(key) - self.id_size
            if not is_id and column.has_nulls_last == (value is not None):
                cases.append(self.compare(index, "isnull", column.has_nulls_last))
            condition = reduce(operator.or_, cases)
        return condition

    def _equal(self, index: int, value: object) -> Any:
        if value is None:
            return self.compare(index, "isnull", True)
        return self.compare(index, "exact", value)

    def key_of(self, values: Sequence[object]) -> Key:
        """A key that can be stored. A value of a custom column type is compared as its text."""
        plain = (self.enum_value(v) if isinstance(v, enum.Enum) else v for v in values)
        return tuple(value if is_storable(value) else str(value) for value in plain)

    def enum_value(self, member: enum.Enum) -> object:
        return member.value

    async def run(self, method: Callable[[], T]) -> T:
        """Call a blocking method from a coroutine."""
        return await in_job_thread(method)

    @abstractmethod
    def deleted_item(self, ids: Key, fail: Callable[[], NoReturn]) -> object:
        """The item for a row of which only the primary key is left, or else call ``fail``."""

    @abstractmethod
    def compare(self, index: int, comparison: Comparison, value: object) -> Any:
        """A condition on a sort column, which supports ``&``, ``|`` and ``~``."""

    @abstractmethod
    def fetch(self, condition: Any, offset: int, limit: int | None) -> list[Row]:
        """The rows that also meet the condition, if there is one."""

    @abstractmethod
    def fetch_unfiltered(self, condition: Any) -> list[Row]:
        """The rows that meet the condition instead of the query's own."""

    @abstractmethod
    def fetch_all(self) -> list[Any]:
        """The items of the query as it was given."""

    @abstractmethod
    def last_key(self) -> Key | None:
        """The key of the last row."""
