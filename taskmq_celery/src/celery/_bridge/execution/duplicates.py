"""Remember which tasks succeeded recently, to detect redelivered messages."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

__all__ = ("SUCCESSFUL_MAX", "RecentIds", "successful_requests")

SUCCESSFUL_MAX = 1_000


class RecentIds:
    """A bounded set of the most recently added ids. Every task uses it, so it must be cheap."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._items: dict[Any, None] = {}

    def add(self, item: Any) -> None:
        """Add an id, evicting the oldest if the set is full."""
        items = self._items
        items[item] = None
        if len(items) > self.limit:
            del items[next(iter(items))]

    def discard(self, item: Any) -> None:
        """Remove an id if it is present."""
        self._items.pop(item, None)

    def clear(self) -> None:
        """Remove all ids."""
        self._items.clear()

    def __contains__(self, item: object) -> bool:
        return item in self._items

    def __iter__(self) -> Iterator[Any]:
        return iter(list(self._items))

    def __len__(self) -> int:
        return len(self._items)


successful_requests = RecentIds(SUCCESSFUL_MAX)
"""The ids of the tasks that have succeeded in this worker."""
