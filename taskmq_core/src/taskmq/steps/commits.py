"""Hold back a run's records until the application's transactions have committed. See ADR 46."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING
from weakref import WeakSet

from taskmq.base.urls import sqlite_path
from taskmq.errors import ConfigError
from taskmq.jobs.active_job import injected_values
from taskmq.transactions.base import Answer, CommitState, PendingCommit, Transaction
from taskmq.transactions.watch import TransactionWatch
from taskmq.transport import TransactionalCheckpoints, known_capabilities

if TYPE_CHECKING:
    from .protocols import StepContext

__all__ = ["Commits", "Held"]


@dataclass(eq=False)
class Held:
    """An action that waits for commits. ``key`` is the step that it records, if any."""

    commits: Sequence[PendingCommit]
    action: Callable[[], None]
    key: str | None = None
    on_rollback: Callable[[], None] | None = None
    is_in_transaction: bool = False
    """Whether the transaction has the record too, and so keeps others from writing it."""


class Commits:
    """The held actions of one run, in order. `release` must not be called by two threads at once.

    ``on_commit`` is called after a commit, where the application's library reports one.
    """

    def __init__(self, context: StepContext, on_commit: Callable[[], None]) -> None:
        self.watch = TransactionWatch(context, injected_values.get())
        self.held: deque[Held] = deque()
        self.rolled_back: str | None = None
        """The key of the last step that a rollback has discarded."""
        self._runtime = context._runtime
        self._job_id = context.id
        self._on_commit = on_commit
        self._other_databases: WeakSet[object] = WeakSet()

    def pending(self, transactions: Sequence[Transaction]) -> list[PendingCommit]:
        """Follow the writes that these transactions have so far."""
        return [each.pending_commit(self._on_commit) for each in transactions]

    def is_last(self, held: Held) -> bool:
        return bool(self.held) and self.held[-1] is held

    def has_ended(self) -> bool:
        """Whether `release` has anything to do."""
        try:
            states = {commit.state for commit in self.held[0].commits} if self.held else None
        except IndexError:  # another thread has released it
            return False
        return states is not None and (
            CommitState.ROLLED_BACK in states or CommitState.OPEN not in states
        )

    def release(self) -> bool:
        """Run the oldest actions whose transactions have committed, and drop those whose writes
        were rolled back. Returns whether any has run."""
        has_run = False
        while self.has_ended():
            held = self.held.popleft()
            if all(commit.state is CommitState.COMMITTED for commit in held.commits):
                held.action()
                has_run = True
            else:
                self._drop(held)
        return has_run

    def close(self, error: BaseException) -> None:
        """Release all actions after the run. A transaction that is still open was forgotten, unless
        it belongs to a test or an eager call around the run."""
        self.watch.check_ended(error)
        self.release()
        while self.held:
            self._end_open(self.held.popleft())
            self.release()

    def _end_open(self, held: Held) -> None:
        is_in_memory = not known_capabilities(self._runtime.transport).durable
        still_open = [each for each in held.commits if each.state is not CommitState.COMMITTED]
        if not held.is_in_transaction and all(is_in_memory or c.outlasts_run for c in still_open):
            held.action()
        else:
            self._drop(held)

    def _drop(self, held: Held) -> None:
        self.rolled_back = held.key or self.rolled_back
        if held.on_rollback is not None:
            held.on_rollback()

    def connection_for(self, written: Sequence[Transaction]) -> object | None:
        """The connection that `write_within` needs, if any."""
        if len({id(each.database) for each in written}) != 1:
            return None
        if not self._may_join(written[0]) or any(each.answer is Answer.ABORTED for each in written):
            return None
        return next(filter(None, (each.connection for each in written)), None)

    def _may_join(self, transaction: Transaction) -> bool:
        is_other = transaction.database in self._other_databases
        return not is_other and known_capabilities(self._runtime.transport).transactional

    def write_within(
        self, transaction: Transaction, connection: object, key: str, data: bytes
    ) -> bool | None:
        """Add a record to the transaction. False if another run has recorded the step, and ``None``
        if the store is not in this database. Raises `TransportError`."""
        store = self._runtime.transport
        if self._may_join(transaction) and isinstance(store, TransactionalCheckpoints):
            with suppress(ConfigError):
                return store.checkpoint_within(self._job_id, key, data, connection)
        self._other_databases.add(transaction.database)
        return None

    def store_locks(self) -> list[Transaction]:
        """The task's open transactions on the store's own SQLite file, where no other connection
        can write meanwhile."""
        url = self._runtime.config.transport
        found = self.watch.open_transactions() if url.startswith("sqlite:") else []
        return [each for each in found if (file := each.locked_file) and _is_file_of(url, file)]


def _is_file_of(url: str, file: str) -> bool:
    try:
        return os.path.samefile(sqlite_path(url), file)  # noqa: PTH121  # takes text
    except OSError:
        return False
