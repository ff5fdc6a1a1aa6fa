"""The outbox table in one of Django's databases, on the calling thread's connection."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from typing import Any, TypeVar

from django.core.exceptions import SynchronousOnlyOperation
from django.db import DatabaseError, connections, transaction

from taskmq.base.warn_once import warn_once
from taskmq.errors import ConfigError, TransportError, TransportUnavailable
from taskmq.jobs.ids import new_id
from taskmq.transport import Transport
from taskmq.transport.outbox_table import (
    POSTGRES_TIME,
    CommitListener,
    NewRow,
    OutboxTable,
    Row,
    pages,
)

from .table_access import TABLE, Access, access_of

__all__ = ["DjangoOutboxTable"]

T = TypeVar("T")

INSERT = (
    f"INSERT INTO {TABLE} (channel, batch, created_at, id, workflow, envelope, extras) "  # noqa: S608  # a constant
    "VALUES (?, ?, ?, ?, ?, ?, ?)"
)
NUMBER_BATCH = f"UPDATE {TABLE} SET batch = place WHERE place = ?"  # noqa: S608  # a constant
TIME = {
    "mysql": "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6)) / 1e6",
    "postgresql": POSTGRES_TIME,
}
SWEEP_INTERVAL = 3.0
"""Seconds between a worker's checks for rows that their submitter has left."""
RECHECK_INTERVAL = 60.0
"""Seconds for which a read-only database, or one without the table, is left alone."""
RELAY_LEASE = 3.0


class DjangoOutboxTable(OutboxTable):
    """A database without the table, and a read-only one, are an empty outbox.

    ``uncommitted`` gives the batches that the calling thread's open transaction has written. Its
    connection sees their rows, which must not be read or relayed yet.
    """

    def __init__(
        self,
        alias: str,
        channel: str,
        store: Callable[[], Transport],
        uncommitted: Callable[[], set[int]],
        idle_interval: float | None,
    ) -> None:
        super().__init__(TABLE, channel)
        self.alias = alias
        self._store = store
        self._uncommitted = uncommitted
        self._sweep_interval = max(SWEEP_INTERVAL, idle_interval or 0.0)
        self._access = Access()
        self._recheck_at = 0.0
        self._relay_id = new_id()

    def insert(self, rows: Sequence[NewRow], now: float, connection: Any) -> int:
        """The batch gets the primary key of its first row as its number.

        It reads nothing first: on SQLite, a write after a read does not wait for other writers.
        """
        first, *others = rows
        has_returning, insert = connection.vendor == "postgresql", self._sql(INSERT)
        try:
            with transaction.mark_for_rollback_on_error(self.alias), connection.cursor() as cursor:
                cursor.execute(
                    insert + " RETURNING place" * has_returning, (self._channel, 0, now, *first)
                )
                batch: int = cursor.fetchone()[0] if has_returning else cursor.lastrowid
                cursor.execute(self._sql(NUMBER_BATCH), (batch,))
                if others:
                    cursor.executemany(insert, [(self._channel, batch, now, *x) for x in others])
        except DatabaseError as error:
            self._access = self._access._replace(may_insert=False)  # the next submit asks again
            self._recheck_at = 0.0
            if TABLE not in str(error):
                raise
            option = "" if self.alias == "default" else f" --database {self.alias}"
            reason = str(error).partition("\n")[0]
            raise ConfigError(
                f"the database {self.alias!r} needs the outbox table {TABLE}: run manage.py "
                f"migrate{option}, and let the database user write to it ({reason})"
            ) from error
        return batch

    def access(self, connection: Any = None, *, recheck: bool = False) -> Access:
        """What the database has allowed. ``recheck`` asks again at once after a refusal. Without
        the connection of a submit, errors become `TransportError`."""
        if not self._access.may_insert and (recheck or time.monotonic() >= self._recheck_at):
            self._access = self._run(access_of) if connection is None else access_of(connection)
            self._recheck_at = time.monotonic() + RECHECK_INTERVAL
        return self._access

    def _sql(self, statement: str) -> str:
        return statement.replace("?", "%s").replace(TABLE, self._access.table.replace("%", "%%"))

    def ids_within(self, connection: object, job_ids: Sequence[str]) -> set[str]:
        found = (self._select("id", f"id IN {marks}", *ids) for marks, ids in pages(job_ids))
        return {job_id for page in found for (job_id,) in page}

    def server_time(self, connection: object | None) -> float:
        query = TIME.get(connections[self.alias].vendor)
        rows = self._execute(query, ()) if query else []
        return float(rows[0][0]) if rows else super().server_time(connection)

    def has_waiting(self) -> bool:
        with self._as_empty_on_error():
            return super().has_waiting()
        return False

    def with_ids(self, job_ids: Sequence[str]) -> list[Row]:
        with self._as_empty_on_error():
            wanted = set(job_ids)  # MySQL ignores the letter case
            return [row for row in super().with_ids(job_ids) if row.id in wanted]
        return []

    def of_workflow(self, workflow: str) -> list[Row]:
        with self._as_empty_on_error():
            return super().of_workflow(workflow)
        return []

    def prune_duplicates(self, before: float) -> None:
        """There are none: the store keeps their ids as aliases."""

    @contextmanager
    def relay_lock(self) -> Iterator[bool]:
        """A named lease in the store. It only saves work, since relays may overlap."""
        is_ours = self.renew_relay_lock()
        yield is_ours
        if is_ours:
            self._store().surrender(f"outbox:django:{self.alias}", self._relay_id)

    def renew_relay_lock(self) -> bool:
        return self._store().acquire(f"outbox:django:{self.alias}", self._relay_id, RELAY_LEASE)

    def listen(self) -> CommitListener:
        return _Timer(self._sweep_interval)

    def create(self, *, check_only: bool = False) -> bool:
        return False

    def close(self) -> None:
        pass

    @contextmanager
    def _as_empty_on_error(self) -> Iterator[None]:
        """Workers and handles look into every database, also one that they cannot reach."""
        try:
            yield
        except TransportError as error:
            warn_once("django outbox", self.alias, str(error))

    def _rows(self, where: str, *values: object) -> list[Row]:
        hidden = self._uncommitted()
        return [  # psycopg2 returns a memoryview
            row._replace(envelope=bytes(row.envelope), extras=row.extras and bytes(row.extras))
            for row in super()._rows(where, *values)
            if row.batch not in hidden
        ]

    def _execute(self, statement: str, values: Sequence[object]) -> list[tuple[Any, ...]]:
        def select(connection: Any) -> list[tuple[Any, ...]]:
            with connection.cursor() as cursor:
                cursor.execute(self._sql(statement), values)
                return list(cursor.fetchall())

        return self._run(select) if self.access().may_relay else []

    def _change(self, action: str, new: Sequence[object], where: str, *values: object) -> int:
        def change(connection: Any) -> int:
            with connection.cursor() as cursor:
                if connection.vendor != "mysql":
                    statement = self._sql(f"{action} WHERE channel = ? AND {where}")
                    cursor.execute(statement, (*new, self._channel, *values))
                    return int(cursor.rowcount)
                # InnoDB would lock every row that it scans, and so wait for open transactions.
                rows = [(*new, *place) for place in self._select("place", where, *values)]
                with transaction.atomic(self.alias) if len(rows) > 1 else nullcontext():
                    cursor.executemany(self._sql(f"{action} WHERE place = ?"), rows)
                return len(rows)

        return self._run(change) if self.access().may_relay else 0

    def _run(self, work: Callable[[Any], T]) -> T:
        """A connection that was opened for ``work`` is closed, so idle workers hold none."""
        try:
            connection = connections[self.alias]
            was_open = connection.connection is not None
            try:  # The savepoint keeps an error from aborting the caller's transaction.
                with (
                    transaction.atomic(self.alias) if connection.in_atomic_block else nullcontext()
                ):
                    return work(connection)
            finally:
                if not was_open and connection.connection is not None:
                    connection.close()
        except SynchronousOnlyOperation:  # such as `Result.state` in a coroutine
            with ThreadPoolExecutor(1, "taskmq-outbox") as thread:
                return thread.submit(self._run, work).result()
        except Exception as error:  # also a missing driver, or a test runner that blocks queries
            raise TransportUnavailable(
                f"cannot use the outbox in the database {self.alias!r}: {error}"
            ) from error


class _Timer:
    """Submitters relay their own rows, so a worker needs no wake-up at a commit."""

    def __init__(self, interval: float) -> None:
        self._interval = interval
        self._woken = threading.Event()

    def clear(self) -> None:
        self._woken.clear()

    def wait(self, timeout: float | None) -> bool:
        return self._woken.wait(self._interval)

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        self.wake()
