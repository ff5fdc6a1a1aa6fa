"""The outbox table's queries that are the same in every database.

A row is one job. It is waiting, ``refused`` (the store's reason), or a duplicate: its idempotency
key belonged to the job ``stored_as``. Other rows are deleted once the store has them.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol

from taskmq.base.clock import real_time

__all__ = [
    "PAGE",
    "POSTGRES_TIME",
    "WAITING",
    "CommitListener",
    "NewRow",
    "OutboxTable",
    "Row",
    "pages",
]

WAITING = "refused IS NULL AND stored_as IS NULL"
COLUMNS = "batch, id, envelope, extras, created_at, refused, stored_as"
PAGE = 500
POSTGRES_TIME = "SELECT extract(epoch FROM clock_timestamp())::float8"

NewRow = tuple[str, str | None, bytes, bytes | None]
"""A job's id, workflow, envelope and extras."""


class Row(NamedTuple):
    batch: int
    id: str
    envelope: bytes
    extras: bytes | None
    created_at: float
    refused: str | None
    stored_as: str | None


class CommitListener(Protocol):
    """The methods of `taskmq.transport.Listener` that a relay uses."""

    def clear(self) -> None: ...
    def wait(self, timeout: float | None) -> bool: ...
    def wake(self) -> None: ...
    def close(self) -> None: ...


class OutboxTable(ABC):
    """The rows of one ``channel`` of the table. Methods raise `TransportError`."""

    def __init__(self, name: str, channel: str) -> None:
        self._name = name
        self._channel = channel

    @abstractmethod
    def insert(self, rows: Sequence[NewRow], now: float, connection: object) -> int:
        """Add one batch in the open transaction of the caller's connection. Return its number."""

    @abstractmethod
    def ids_within(self, connection: object, job_ids: Sequence[str]) -> set[str]:
        """Which of these ids the open transaction of the caller's connection sees."""

    @abstractmethod
    def relay_lock(self) -> AbstractContextManager[bool]:
        """Try to become the only relay; yield whether that succeeded."""

    def lacks_wakeups(self) -> bool:
        """Whether `listen` misses every commit, so that the relay has to poll often."""
        return False

    def renew_relay_lock(self) -> bool:
        """Keep the lock during a long pass; false if another relay has taken it."""
        return True

    @abstractmethod
    def listen(self) -> CommitListener:
        """A listener that wakes after a commit that may have added rows."""

    @abstractmethod
    def create(self, *, check_only: bool = False) -> bool:
        """Create the table if it must exist before the first insert; whether it was missing."""

    @abstractmethod
    def close(self) -> None: ...

    @abstractmethod
    def _execute(self, statement: str, values: Sequence[object]) -> list[tuple[Any, ...]]:
        """Run one statement with ``?`` placeholders, in a transaction of its own."""

    def server_time(self, connection: object | None) -> float:
        """The database's time, asked through the caller's connection if there is one. A file has
        that of this host."""
        return real_time()

    def next_batches(self, after: int, jobs: int) -> list[Row]:
        """The whole waiting batches after number ``after``, about ``jobs`` rows in all."""
        later = f"{WAITING} AND batch > ?"
        last = (
            f"SELECT max(batch) FROM (SELECT batch FROM {self._name} "  # noqa: S608  # constants
            f"WHERE channel = ? AND {later} ORDER BY batch LIMIT ?) AS page"
        )
        return self._rows(f"{later} AND batch <= ({last})", after, self._channel, after, jobs)

    def with_ids(self, job_ids: Sequence[str]) -> list[Row]:
        return [row for marks, ids in pages(job_ids) for row in self._rows(f"id IN {marks}", *ids)]

    def of_batches(self, numbers: Sequence[int]) -> list[Row]:
        """The waiting rows of at most `PAGE` batches."""
        return self._rows(f"{WAITING} AND batch IN ({', '.join('?' * len(numbers))})", *numbers)

    def of_workflow(self, workflow: str) -> list[Row]:
        return self._rows("workflow = ? AND stored_as IS NULL", workflow)

    def refused(self) -> list[Row]:
        return self._rows("refused IS NOT NULL")

    def has_waiting(self) -> bool:
        return bool(self._select("1", f"{WAITING} LIMIT 1"))

    def waiting(self) -> tuple[int, float | None]:
        """The number of waiting rows, and when the oldest was written."""
        found = self._select("count(*), min(created_at)", WAITING)
        return (found[0][0], found[0][1]) if found else (0, None)

    def count_refused(self) -> int:
        return sum(count for (count,) in self._select("count(*)", "refused IS NOT NULL"))

    def remove(self, batches: Sequence[int]) -> None:
        for marks, numbers in pages(batches):
            self._delete(f"{WAITING} AND batch IN {marks}", *numbers)

    def refuse(self, batch: int, reason: str) -> None:
        self._update("refused = ?", [reason], f"{WAITING} AND batch = ?", batch)

    def mark_duplicate(self, job_id: str, stored_as: str) -> None:
        change = "stored_as = ?, envelope = ?, extras = NULL"
        self._update(change, [stored_as, b""], "id = ?", job_id)

    def reconsider(self) -> int:
        """Make refused rows wait again. Return the count."""
        return self._update("refused = NULL", [], "refused IS NOT NULL")

    def discard(self, job_ids: Sequence[str]) -> int:
        return sum(self._delete(f"id IN {marks}", *ids) for marks, ids in pages(job_ids))

    def prune_duplicates(self, before: float) -> None:
        old = "stored_as IS NOT NULL AND created_at < ?"
        if self._select("1", f"{old} LIMIT 1", before):  # a write would take SQLite's lock
            self._delete(old, before)

    def _rows(self, where: str, *values: object) -> list[Row]:
        found = self._select(COLUMNS, f"{where} ORDER BY batch, place", *values)
        return [Row(*row) for row in found]

    def _select(self, columns: str, where: str, *values: object) -> list[tuple[Any, ...]]:
        statement = f"SELECT {columns} FROM {self._name} WHERE channel = ? AND {where}"  # noqa: S608  # constants
        return self._execute(statement, (self._channel, *values))

    def _update(self, change: str, new: Sequence[object], where: str, *values: object) -> int:
        return self._change(f"UPDATE {self._name} SET {change}", new, where, *values)  # noqa: S608  # constants

    def _delete(self, where: str, *values: object) -> int:
        return self._change(f"DELETE FROM {self._name}", (), where, *values)  # noqa: S608  # constants

    def _change(self, action: str, new: Sequence[object], where: str, *values: object) -> int:
        """Run an UPDATE or DELETE, whose own values are ``new``. Return the number of rows."""
        statement = f"{action} WHERE channel = ? AND {where} RETURNING 1"
        return len(self._execute(statement, (*new, self._channel, *values)))


def pages(values: Sequence[object]) -> Iterator[tuple[str, Sequence[object]]]:
    """The values in pages, each with its list of placeholders."""
    for start in range(0, len(values), PAGE):
        page = values[start : start + PAGE]
        yield f"({', '.join('?' * len(page))})", page
