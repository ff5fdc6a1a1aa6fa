"""What steps need to know about one open transaction, whichever library has begun it."""

from __future__ import annotations

import enum
import sys
import threading
import weakref
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, suppress
from contextvars import ContextVar
from typing import Any, NamedTuple, Protocol, cast

from taskmq.base.active_context import running_job

__all__ = [
    "Answer",
    "AtomicFunction",
    "CommitState",
    "JobWithTransactions",
    "PendingCommit",
    "SessionCounts",
    "Transaction",
    "active_context",
    "current_caller",
    "note_write_in_job",
    "running_step",
    "shows_write",
]


class _Watch(Protocol):
    def note_write(self, connection: object) -> None: ...
    def note_opened(self, driver: object) -> None: ...
    def follow(self, driver: object) -> Transaction | None: ...


class _Commits(Protocol):
    @property
    def watch(self) -> _Watch: ...


class _Journal(Protocol):
    @property
    def running_step(self) -> str | None: ...
    @property
    def commits(self) -> _Commits: ...


class JobWithTransactions(Protocol):
    """The part of `taskmq.TaskContext` that this package uses."""

    transactions: dict[Transaction, None] | None

    @property
    def journal(self) -> _Journal | None: ...


active_context = cast("ContextVar[JobWithTransactions | None]", running_job)


def current_caller() -> object:
    """The running asyncio task, or else the thread."""
    if "asyncio" in sys.modules:
        import asyncio

        with suppress(RuntimeError):
            return asyncio.current_task()
    return threading.current_thread()


def running_step() -> str | None:
    """The key of the step that the caller is inside."""
    context = active_context.get()
    return None if context is None or context.journal is None else context.journal.running_step


def note_write_in_job(connection: object) -> None:
    """Tell the running job's steps, if any, that taskmq writes in this connection's transaction."""
    if (context := active_context.get()) is not None and context.journal is not None:
        context.journal.commits.watch.note_write(connection)


class Answer(enum.Enum):
    """What a database can say about a transaction's writes, other than how many there are."""

    NOTHING = enum.auto()
    ABORTED = enum.auto()
    UNKNOWN = enum.auto()
    BUSY = enum.auto()
    """A statement such as COPY is in progress, which code outside steps has begun."""


class SessionCounts(NamedTuple):
    """The rows that a MySQL session has written, and its statements that can write. A write raises
    both: the rows include those of internal temporary tables, as for ``GROUP BY``."""

    rows: int
    statements: int


def shows_write(answer: object, before: object) -> bool:
    if isinstance(answer, SessionCounts):
        earlier = before if isinstance(before, SessionCounts) else SessionCounts(0, 0)
        return answer.rows != earlier.rows and answer.statements != earlier.statements
    return answer not in (Answer.NOTHING, before)


class AtomicFunction(NamedTuple):
    """A function without its transaction decorator, and the block that this stood for."""

    block: AbstractContextManager[None]
    plain: Callable[..., Any]
    to_async: Callable[[Callable[[], Any]], Callable[[], Awaitable[Any]]] | None = None
    """The wrapper that chose its thread, if it had one."""


class CommitState(enum.Enum):
    OPEN = enum.auto()
    COMMITTED = enum.auto()
    ROLLED_BACK = enum.auto()


class PendingCommit(ABC):
    """Tells whether the writes up to some point in a transaction have been committed."""

    @property
    def outlasts_run(self) -> bool:
        """After the run: whether the transaction is known to belong to the run's caller."""
        return False

    @property
    @abstractmethod
    def state(self) -> CommitState:
        """``ROLLED_BACK`` also after a rollback to an earlier savepoint."""


class Transaction(ABC):
    """An open transaction. Any use of it counts as a write, unless its database denies that."""

    needs_query = False
    """Whether `probe` sends a query, so that nobody else may be using the connection."""
    is_async = False
    """Whether that query needs `aprobe`."""
    reports_use = False
    """Whether each statement is seen, so that only a step that has sent one needs `probe`."""

    def __init__(self) -> None:
        self.writes = 0
        self.answer: object = Answer.NOTHING
        """The database's last answer."""
        self.unconfirmed: set[str | None] = set()
        """The steps that have used the connection since then. ``None`` is code outside steps."""
        self.owner = current_caller()

    @property
    def owner(self) -> object:
        """Who has used the connection last. A strong reference could keep its session alive."""
        return self._owner and self._owner()

    @owner.setter
    def owner(self, caller: object) -> None:
        self._owner = None if caller is None else weakref.ref(caller)

    @property
    def has_owner_ended(self) -> bool:
        import asyncio  # imported lazily: sync programs do not need it

        owner = self.owner
        if isinstance(owner, asyncio.Task):
            return owner.done()
        return self._owner is not None and owner is None

    @property
    @abstractmethod
    def database(self) -> object:
        """Equal for transactions that commit together, such as a session and its connection."""

    @property
    @abstractmethod
    def connection(self) -> object | None:
        """A value for ``connection=``, if the store's statements can join the transaction."""

    @property
    def driver(self) -> Any:
        """The driver's connection, if this is the transaction of one."""
        return None

    @property
    def locked_file(self) -> str | None:
        """The SQLite file that other connections cannot safely write during the transaction."""
        return None

    @property
    def may_be_empty(self) -> bool:
        """Whether a query could be its first statement, and so make ``SET TRANSACTION`` fail."""
        return False

    @property
    def has_only_settings(self) -> bool:
        """Whether its statements were seen, and ``SET TRANSACTION`` may still follow them."""
        return False

    @property
    def parts(self) -> list[Transaction]:
        """The transactions of the connections behind this one."""
        return [self]

    def changes(self) -> object:
        """A value that is different after each write. ``None`` while no write was seen."""
        return self.writes or None

    def note_write(self) -> None:
        """Count a write without asking, such as a submit with ``connection=``."""
        self.writes += 1

    def probe(self) -> object:
        """Ask the database; see `taskmq.transactions.probes`."""
        return Answer.UNKNOWN

    async def aprobe(self) -> object:
        return Answer.UNKNOWN

    def note_answer(self, answer: object) -> None:
        if answer is Answer.BUSY:
            self.unconfirmed.add(None)
        elif answer is not Answer.UNKNOWN:
            self.writes += shows_write(answer, self.answer)
            self.answer, self.unconfirmed = answer, set()

    def assume_written(self, step: str | None) -> None:
        """Count the unconfirmed use by a step as a write, or with ``None`` that by anyone."""
        if step in self.unconfirmed or (step is None and self.unconfirmed):
            self.unconfirmed = set() if step is None else self.unconfirmed - {step}
            self.writes += 1

    def may_have_written(self) -> bool:
        """Whether a rollback would discard something, also from before the first step."""
        return bool(self.unconfirmed) or self.changes() is not None

    @abstractmethod
    def pending_commit(self, on_commit: Callable[[], None]) -> PendingCommit:
        """Follow the writes so far. ``on_commit`` is called where the library allows blocking."""
