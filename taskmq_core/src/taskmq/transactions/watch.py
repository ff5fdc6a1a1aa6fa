"""Find the transactions that one run of a job has open, and those in which it has written."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any

from .base import CommitState, Transaction
from .dbapi import DriverTransaction, is_in_transaction

if TYPE_CHECKING:
    from taskmq.context import TaskContext

__all__ = ["Snapshot", "TransactionWatch", "atomic_block", "split_atomic", "written_between"]

Snapshot = dict[Transaction, object]
"""The open transactions, each with its `Transaction.changes`."""
PLAIN = frozenset({str, int, float, bool, bytes, list, tuple, dict, type(None)})


def _uses_django() -> bool:
    conf = sys.modules.get("django.conf")
    return "django.db" in sys.modules and conf is not None and bool(conf.settings.configured)


def split_atomic(
    function: Callable[..., Any],
) -> tuple[AbstractContextManager[None], Callable[..., Any]] | None:
    """See `taskmq.transactions.django.split_atomic`."""
    if not _uses_django():
        return None
    from . import django

    return django.split_atomic(function)


def atomic_block() -> Callable[[Callable[[], object]], None] | None:
    """Inside Django's ``atomic()``: a function that has its argument called after the commit."""
    if not _uses_django():
        return None
    from . import django

    transactions = django.open_transactions()
    return (lambda call: django.after_commit(transactions, call)) if transactions else None


def written_between(before: Snapshot, after: Snapshot) -> list[Transaction]:
    """The transactions that are open in ``after``, and have writes since ``before``."""
    return [each for each, now in after.items() if now is not None and now != before.get(each)]


class TransactionWatch:
    """Sees Django's transactions of the calling thread, SQLAlchemy's of the whole run, and those of
    the plain connections that it is shown."""

    def __init__(self, context: TaskContext) -> None:
        self._context = context
        self._drivers: dict[int, tuple[object, DriverTransaction]] = {}

    def add(self, values: Iterable[object]) -> list[Transaction]:
        """Watch the connections and sessions among the values, and return their transactions."""
        found = (self._transaction_of(value) for value in values if type(value) not in PLAIN)
        return [each for each in found if each is not None]

    def _transaction_of(self, value: Any) -> Transaction | None:
        if is_in_transaction(value) is not None:
            if id(value) not in self._drivers:
                self._drivers[id(value)] = value, DriverTransaction(value)
            return self._drivers[id(value)][1]
        if "sqlalchemy" not in sys.modules:
            return None
        from . import sqlalchemy

        return sqlalchemy.transaction_of(value)

    def note_write(self, connection: object) -> None:
        """Count a write that taskmq has made in the transaction of a ``connection=``."""
        found = self.add([connection])
        if not found and _uses_django():  # it may be the proxy of any of Django's connections
            from . import django

            found = django.atomic_blocks()
        for transaction in found:
            transaction.note_write()

    def open_transactions(self) -> list[Transaction]:
        found: list[Transaction] = []
        if _uses_django():
            from . import django

            found += django.atomic_blocks()
            for manual in self.add(django.manual_connections()):
                manual.note_write()  # its statements are not seen
        if "sqlalchemy" in sys.modules:
            from . import sqlalchemy

            sqlalchemy.track_statements()
            found += sqlalchemy.open_in_job(self._context.transactions or {})
        return found + [each for _, each in list(self._drivers.values()) if each.is_open]

    def snapshot(self) -> Snapshot:
        """Also checks the plain connections, since the task is going on."""
        self.check_ended(CommitState.COMMITTED)
        return {each: each.changes() for each in self.open_transactions()}

    def check_ended(self, outcome: CommitState) -> None:
        """Assume this outcome for the transactions of plain connections that have ended."""
        for _, transaction in list(self._drivers.values()):
            transaction.check_ended(outcome)
