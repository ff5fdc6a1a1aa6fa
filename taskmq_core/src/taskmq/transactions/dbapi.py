"""The transactions of a driver's plain connection, and how each of them has ended.

A transaction counts as committed only if its ``COMMIT`` was seen, or the server confirms it.
"""

from __future__ import annotations

import re
import threading
import weakref
from collections.abc import Callable
from typing import Any

from taskmq.base.drivers.async_drivers import is_async_connection

from .base import Answer, CommitState, PendingCommit, Transaction
from .drivers import is_in_transaction

__all__ = ["Commit", "DriverTransaction", "followers_of"]

CONTROL = re.compile(
    r"\s*(?P<verb>COMMIT|END|ROLLBACK|ABORT|SAVEPOINT|RELEASE)\b(?:\s+(?:WORK|TRANSACTION)\b)?"
    r"(?P<to>\s+TO\b)?(?:\s+SAVEPOINT\b)?\s*(?P<name>[^\s']*)[^']*$",
    re.IGNORECASE,
)
"""The commands that end a transaction, or that begin or end a savepoint. A quote shows that the
match is inside a text value."""

_followers: dict[int, tuple[weakref.ref[DriverTransaction], ...]] = {}
"""By the `id` of a connection, which several jobs may share."""
_changing_followers = threading.RLock()


def followers_of(driver: object) -> list[DriverTransaction]:
    """The transaction of each run that watches this connection."""
    found = (each() for each in _followers.get(id(driver), ()))
    return [each for each in found if each is not None and each.driver is driver]


def _follow(key: int, transaction: DriverTransaction) -> None:
    def forget(gone: object) -> None:
        with _changing_followers:
            if others := tuple(each for each in _followers.pop(key, ()) if each() is not None):
                _followers[key] = others

    with _changing_followers:
        _followers[key] = (*_followers.get(key, ()), weakref.ref(transaction, forget))


class Commit(PendingCommit):
    def __init__(self) -> None:
        self.outcome = CommitState.OPEN

    @property
    def state(self) -> CommitState:
        return self.outcome


class DriverTransaction(Transaction):
    """The successive transactions of one connection. It is referenced weakly where it allows that:
    a program may leave it to the garbage collector to close."""

    def __init__(self, driver: Any) -> None:
        super().__init__()
        self._driver = self._reference(driver)
        self.is_async = is_async_connection(driver)
        if self.is_async:
            self.owner = None  # any coroutine may be using it
        self.is_ending = self.is_committing = False
        """What the last statement does."""
        self.has_use_without_job = False
        """Whether a thread without a job's context has sent a statement, such as a step's own."""
        self._commits: list[Commit] = []
        self._savepoints: list[tuple[str, int]] = []
        """Their names, each with the number of `_commits` before it."""
        self._earlier_writes = 0
        _follow(id(driver), self)

    def _reference(self, driver: object) -> Callable[[], Any]:
        return weakref.ref(driver)

    @property
    def driver(self) -> Any:
        return self._driver()

    @property
    def is_open(self) -> bool:
        return bool(is_in_transaction(self.driver))

    @property
    def is_obsolete(self) -> bool:
        """Whether the run can stop watching the connection."""
        return self.driver is None

    @property
    def database(self) -> object:
        return self

    @property
    def connection(self) -> object | None:
        connection: object = self.driver
        return connection

    def changes(self) -> object:
        return self.writes if self.writes > self._earlier_writes else None

    def may_have_written(self) -> bool:
        return bool(self.unconfirmed) or self.answer is not Answer.NOTHING

    def note_reached(self, step: str | None, *, is_new: bool = False) -> None:
        """A step, or with ``None`` other code, has had access to the connection. ``is_new`` says
        that nobody has watched it meanwhile."""
        raise NotImplementedError

    def pending_commit(self, on_commit: Callable[[], None]) -> PendingCommit:
        first = self._savepoints[-1][1] if self._savepoints else 0
        if len(self._commits) == first:
            self._commits.append(Commit())
        return self._commits[-1]

    def note_command(self, text: str) -> None:
        """Call it before each statement."""
        self.check_ended()
        commands = text.rstrip("; \n").split(";")
        for command in commands[-1:] if "'" in text else commands:
            self.is_ending = self.is_committing = False
            if found := CONTROL.match(command):
                self._apply(found)

    def _apply(self, found: re.Match[str]) -> None:
        verb, name = found["verb"].upper(), found["name"].strip('"`').lower()
        if verb == "SAVEPOINT":
            self._savepoints.append((name, len(self._commits)))
        elif verb == "RELEASE":
            del self._savepoints[max(0, self._savepoint(name)) :]
            self.is_committing = True  # on SQLite, if the savepoint has begun the transaction
        elif found["to"]:
            self._roll_back_to(self._savepoint(name))
        else:
            self.is_ending, self.is_committing = True, verb in ("COMMIT", "END")
            if not self.is_committing:
                self._roll_back_to(-1)

    def _savepoint(self, name: str) -> int:
        """Its index, or -1 for one that is older than all that was seen."""
        return max((i for i, each in enumerate(self._savepoints) if each[0] == name), default=-1)

    def _roll_back_to(self, index: int) -> None:
        first = self._savepoints[index][1] if index >= 0 else 0
        for commit in self._commits[first:]:
            commit.outcome = CommitState.ROLLED_BACK
        del self._commits[first:], self._savepoints[index + 1 :]

    def check_ended(self, error: BaseException | None = None) -> None:
        """Decide the outcome if the transaction has ended. The task is handling ``error``."""
        if not self.is_open:
            self.end(is_committed=self.is_committing)

    def end(self, *, is_committed: bool) -> None:
        commits, self._commits, self._savepoints = self._commits, [], []
        for commit in commits:
            commit.outcome = CommitState.COMMITTED if is_committed else CommitState.ROLLED_BACK
        self._earlier_writes, self.answer, self.unconfirmed = self.writes, Answer.NOTHING, set()

    def close(self) -> None:
        """Undo what watching the connection has set up."""
