"""Find the transactions that one run of a job has open, and those in which it has written."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from typing import Any

from taskmq.codec.standard_types import is_mapped
from taskmq.transport.to_thread import in_thread

from .base import AtomicFunction, JobWithTransactions, Transaction, current_caller
from .c_drivers import Psycopg2Transaction, Sqlite3Transaction
from .dbapi import DriverTransaction
from .drivers import library_of
from .reachable import ConnectionFinder
from .reported import reported_transaction
from .statement_hooks import install_hooks, without_proxy

__all__ = [
    "Skip",
    "Snapshot",
    "TransactionWatch",
    "atomic_block",
    "split_atomic",
    "track_sessions",
    "uses_django",
    "uses_sqlalchemy",
    "written_between",
]

Snapshot = dict[Transaction, object]
"""The open transactions, each with its `Transaction.changes`."""
Skip = Callable[[Transaction], bool]
"""Selects the transactions that must not be sent a query."""
MIN_DJANGO = (4, 1)
C_DRIVERS: dict[str | None, Callable[[Any], DriverTransaction]] = {
    "sqlite3": Sqlite3Transaction,
    "psycopg2": Psycopg2Transaction,
}
PLAIN = frozenset({str, int, float, bool, bytes, list, tuple, dict, type(None)})


def uses_django() -> bool:
    """Whether the program has set up the ORM of Django 4.1 or later."""
    if "django.db" not in sys.modules or sys.modules["django"].VERSION < MIN_DJANGO:
        return False
    return bool(sys.modules["django.conf"].settings.configured)


def uses_sqlalchemy() -> bool:
    """Whether the program has imported SQLAlchemy 1.4 or later."""
    return hasattr(sys.modules.get("sqlalchemy.engine"), "Result")


def track_sessions() -> None:
    """Call this before jobs run: a job may begin a transaction before its first step."""
    if uses_django():
        from . import django

        django.track_settings()
    if uses_sqlalchemy():
        from . import sqlalchemy

        sqlalchemy.track_sessions()


def split_atomic(
    function: Callable[..., Any],
) -> AtomicFunction | None:
    """See `taskmq.transactions.django.split_atomic`."""
    if not uses_django():
        return None
    from . import django

    return django.split_atomic(function)


def atomic_block() -> Callable[[Callable[[], object]], None] | None:
    """Inside Django's ``atomic()``: a function that has its argument called after the commit."""
    if not uses_django():
        return None
    from . import django

    transactions = django.open_transactions()
    return (lambda call: django.after_commit(transactions, call)) if transactions else None


def written_between(before: Snapshot, after: Snapshot) -> list[Transaction]:
    """The transactions that are open in ``after``, and have writes since ``before``."""
    return [each for each, now in after.items() if now is not None and now != before.get(each)]


class TransactionWatch:
    """Sees Django's transactions of the calling thread, SQLAlchemy's of the whole run, and those of
    the plain connections that the run uses or can reach."""

    def __init__(self, context: JobWithTransactions, injected: Iterable[object]) -> None:
        self._context = context
        self._drivers: dict[int, DriverTransaction] = {}
        self._kept: list[Transaction] = []
        self._finder = ConnectionFinder()
        self._is_closed = False
        install_hooks()
        self.keep(injected)

    def keep(self, values: Iterable[object]) -> None:
        """`add`, and go on watching between their transactions."""
        self._kept += [each for each in self.add(values) if each not in self._kept]

    def add(self, values: Iterable[object]) -> list[Transaction]:
        """Watch the connections and sessions among the values, and return their transactions."""
        found = (self._transaction_of(value) for value in values if type(value) not in PLAIN)
        return [each for each in found if each is not None]

    def _transaction_of(self, value: Any) -> Transaction | None:
        value = without_proxy(value)
        if library_of(value) is not None:
            is_new = self._known(value) is None
            transaction = self._watch(value)
            if is_new and transaction.is_open:
                transaction.unconfirmed.add(None)
            return transaction
        if not uses_sqlalchemy():
            return None
        from . import sqlalchemy

        return sqlalchemy.transaction_of(value)

    def _known(self, driver: object) -> DriverTransaction | None:
        known = self._drivers.get(id(driver))
        return known if known is not None and known.driver is driver else None

    def _watch(self, driver: object) -> DriverTransaction:
        if (known := self._known(driver)) is None:
            if (collected := self._drivers.get(id(driver))) is not None:
                collected.check_ended()
                collected.close()
            known = C_DRIVERS.get(library_of(driver), reported_transaction)(driver)
            self._drivers[id(driver)] = known
        return known

    def follow(self, driver: object) -> Transaction | None:
        """Watch a connection on which the run sends a statement, unless a library manages it."""
        return None if self._is_closed or id(driver) in self._managed() else self._watch(driver)

    def note_opened(self, driver: object) -> None:
        if not self._is_closed:
            self._finder.openings.add(driver)

    def _managed(self) -> set[int]:
        """The ids of the driver's connections whose transactions are Django's or SQLAlchemy's."""
        drivers = [each.driver for each in self._of_sqlalchemy()]
        if uses_django():
            from . import django

            drivers += django.managed_drivers()
        return set(map(id, drivers))

    def find(self, inputs: Iterable[object] = ()) -> None:
        """Before a step or a loop: watch the connections that it can reach. Call it from the task's
        own stack."""
        install_hooks()
        for driver in self._finder.find(inputs):
            self._watch(driver).owner = current_caller()

    def find_used(self, step: str | None, inputs: Iterable[object] = ()) -> None:
        """`find` after a step, or with ``None`` after an item, which may have used any of them."""
        install_hooks()
        for driver in self._finder.find(inputs):
            is_new = self._known(driver) is None
            self._watch(driver).note_reached(step, is_new=is_new)

    def note_write(self, connection: object) -> None:
        """Count a write that taskmq has made in the transaction of a ``connection=``."""
        found = self.add([connection])
        if not found and uses_django():  # it may be the proxy of any of Django's connections
            from . import django

            found = django.atomic_blocks()
        for transaction in found:
            transaction.note_write()

    def open_transactions(self) -> list[Transaction]:
        found: list[Transaction] = []
        if uses_django():
            from . import django

            found += django.atomic_blocks()
            self.add(django.manual_connections())
        found += self._of_sqlalchemy()
        plain = [each for each in list(self._drivers.values()) if each.is_open]
        managed = self._managed() if plain else ()
        return found + [each for each in plain if id(each.driver) not in managed]

    def _of_sqlalchemy(self) -> list[Transaction]:
        if not uses_sqlalchemy():
            return []
        from . import sqlalchemy

        sqlalchemy.track_statements()
        return sqlalchemy.open_in_job(self._context.transactions or {})

    def note_use(self, step: str | None, values: Iterable[object] = ()) -> None:
        """Note the connections on which a step may have sent statements that nobody has seen: those
        among its inputs. For code outside steps, those are all plain connections."""
        found = self.add(each for each in values if not is_mapped(type(each)))
        if uses_django():
            from . import django

            found += self.add(django.manual_connections())
        for transaction in found if step else list(self._drivers.values()):
            for each in transaction.parts:
                if not each.reports_use:
                    each.unconfirmed.add(step)

    def ask(
        self,
        step: str | None = None,
        given: Iterable[Transaction] = (),
        skip: Skip = lambda _: False,
    ) -> None:
        """Ask the databases what was written. A query is sent only on a connection that the caller
        or its step has used last, or was given: another thread may be using the others."""
        caller, own = current_caller(), [part for each in given for part in each.parts]
        for each in self.open_transactions():
            is_own = each.owner is caller or each in own or (step and step in each.unconfirmed)
            if each.reports_use and each.needs_query and step not in each.unconfirmed:
                continue
            if not each.needs_query or (is_own and not each.is_async and not skip(each)):
                each.note_answer(each.probe())

    async def aask(
        self,
        step: str | None = None,
        given: Iterable[Transaction] = (),
        skip: Skip = lambda _: False,
    ) -> None:
        """`ask` for a coroutine. Django's transactions need `ask` in their own thread."""
        caller, own = current_caller(), [part for each in given for part in each.parts]
        for each in self.open_transactions():
            is_own = each.owner is caller or each in own or (step and step in each.unconfirmed)
            if each.reports_use and each.needs_query and step not in each.unconfirmed:
                continue
            if not each.needs_query:
                each.note_answer(each.probe())
            elif (is_own or each.has_owner_ended) and not skip(each):
                each.note_answer(await (each.aprobe() if each.is_async else in_thread(each.probe)))

    def assume_written(self, step: str | None) -> None:
        """After `ask`: see `Transaction.assume_written`."""
        for each in self.open_transactions():
            each.assume_written(step)

    def snapshot(self) -> Snapshot:
        """Call it after `ask`, from the task's own stack; see `check_in_task`."""
        self.check_in_task()
        return {each: each.changes() for each in self.open_transactions()}

    def check_in_task(self) -> None:
        """`check_ended` while the task goes on."""
        if self._drivers:
            self.check_ended(sys.exc_info()[1])

    def check_ended(self, error: BaseException | None = None) -> None:
        """Decide the outcome of the plain connections' transactions that have ended. The task is
        handling ``error``, or has raised it."""
        for key, transaction in list(self._drivers.items()):
            transaction.check_ended(error)
            if transaction.is_obsolete and transaction not in self._kept:
                self._drivers.pop(key, None)
                transaction.close()

    def close(self) -> None:
        """Drop the plain connections, which a program may leave to reference counting to close."""
        watched, self._drivers, self._kept, self._is_closed = self._drivers, {}, [], True
        self._finder.openings.take()
        while watched:
            watched.popitem()[1].close()
