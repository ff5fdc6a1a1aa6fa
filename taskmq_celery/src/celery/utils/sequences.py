"""Lazy sequences that cache the items that they have produced."""

from __future__ import annotations

import time
from collections import UserList
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Any

__all__ = ("is_concrete", "regen")


def regen(it: Any) -> Any:
    """A lazy list that takes each item from ``it`` once, on demand. A list or tuple is returned
    unchanged.

    >>> numbers = regen(i * i for i in range(3))
    >>> numbers[1], list(numbers), list(numbers)
    (1, [0, 1, 4], [0, 1, 4])
    """
    return it if isinstance(it, (list, tuple)) else _regen(it)


def is_concrete(items: Any) -> bool:
    """Whether ``items`` can be read completely without running a generator."""
    return not isinstance(items, _regen) or items.is_done


class _regen(UserList[Any], list[Any]):  # noqa: N801  # Celery's name
    """The lazy list that `regen` returns. It passes as a list for `isinstance` and JSON.

    It reads one item ahead, in order to know whether more follow.
    """

    def __init__(self, it: Iterable[Any]) -> None:
        self._source = it
        self._iterator: Iterator[Any] | None = None
        self._items: list[Any] = []
        self._functions: list[Callable[[Any], Any]] = []
        self._spent = 0.0
        self.paced_by: _regen | None = None
        """The lazy list from which this one's items are derived, if any."""
        self.__done = False

    @property
    def is_done(self) -> bool:
        """Whether every item has been taken from the source."""
        return self.__done

    @property
    def pace(self) -> float:
        """The average seconds that the source has taken per item."""
        source_pace = 0.0 if self.paced_by is None else self.paced_by.pace
        return max(source_pace, self._spent / (len(self._items) or 1))

    def map(self, func: Callable[[Any], Any]) -> None:
        """Apply ``func`` to every item, including future ones."""
        self._items[:] = [func(each) for each in self._items]
        self._functions.append(func)

    def _take(self) -> bool:
        """Take one more item from the source, and return whether there was one."""
        if self.__done:
            return False
        if self._iterator is None:
            self._iterator = iter(self._source)
        started = time.monotonic()
        try:
            item = next(self._iterator)
        except StopIteration:
            self.__done = True
            return False
        finally:
            self._spent += time.monotonic() - started
        for function in self._functions:
            item = function(item)
        self._items.append(item)
        return True

    def know(self, count: int) -> None:
        """Take items until ``count`` are cached."""
        while len(self._items) < count and self._take():
            pass

    @property
    def data(self) -> list[Any]:  # type: ignore[override]  # UserList's storage
        """All items. This exhausts the source."""
        while self._take():
            pass
        return self._items

    def __iter__(self) -> Iterator[Any]:
        cached_count, position = len(self._items), 0
        while True:
            if position >= cached_count:
                self.know(position + 2)  # read ahead, so that is_done is true at the last item
            if position >= len(self._items):
                return
            yield self._items[position]
            position += 1

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            return self.data[index]
        position = index.__index__() if hasattr(index, "__index__") else index
        if isinstance(position, int) and position >= 0:
            if position >= len(self._items):
                self.know(position + 2)
            return self._items[position]
        return self.data[index]

    def __bool__(self) -> bool:
        if not self._items:
            self._take()
        return bool(self._items)

    def __len__(self) -> int:
        return len(self.data)

    def __length_hint__(self) -> int:
        hint = getattr(self._source, "__length_hint__", None) or getattr(
            self._source, "__len__", None
        )
        if hint is None and self._iterator is None:
            hint = getattr(iter(self._source), "__length_hint__", None)
        return int(hint()) if hint is not None else 0

    def __contains__(self, item: object) -> bool:
        return item in self.data

    def __eq__(self, other: object) -> bool:
        return self.data == (other.data if isinstance(other, _regen) else other)

    __hash__ = None  # like list

    def __repr__(self) -> str:
        shown = ", ".join(repr(each) for each in islice(self._items, 2))
        return f"<{type(self).__name__}: [{shown}{'' if self.__done else '...'}]>"

    def __json__(self) -> list[Any]:
        return self.data

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self.data,)

    def __copy__(self) -> list[Any]:  # type: ignore[override]  # a copy is a plain list
        return list(self.data)

    def __deepcopy__(self, memo: dict[int, Any]) -> _regen:
        memo[id(self)] = self  # a generator cannot be copied, so share it
        return self
