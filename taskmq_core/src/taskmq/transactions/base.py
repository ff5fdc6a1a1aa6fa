"""What steps need to know about one open transaction, whichever library has begun it."""

from __future__ import annotations

import enum
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

__all__ = ["AtomicFunction", "CommitState", "PendingCommit", "Transaction"]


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
    """An open transaction. Only `confirm_writes` and `may_have_written` send statements."""

    needs_confirmation = False
    """Whether `changes` is a guess, which `confirm_writes` checks with the server."""

    @property
    @abstractmethod
    def database(self) -> object:
        """Equal for transactions that commit together, such as a session and its connection."""

    @property
    @abstractmethod
    def connection(self) -> object | None:
        """A value for ``connection=``, if the store's statements can join the transaction."""

    @property
    def locked_file(self) -> str | None:
        """The SQLite file that other connections cannot safely write during the transaction."""
        return None

    @abstractmethod
    def changes(self) -> object:
        """A value that is different after each write. ``None`` while no write was seen."""

    @abstractmethod
    def note_write(self) -> None:
        """Count a write that has bypassed the library, such as a submit with ``connection=``."""

    def confirm_writes(self, connection: object) -> bool:
        """See `needs_confirmation`. ``connection`` is `connection`, or its blocking wrapper."""
        return True

    def may_have_written(self) -> bool:
        """Whether a rollback would discard something, also from before the first step."""
        return self.changes() is not None

    @abstractmethod
    def pending_commit(self, on_commit: Callable[[], None]) -> PendingCommit:
        """Follow the writes so far. ``on_commit`` is called where the library allows blocking."""
