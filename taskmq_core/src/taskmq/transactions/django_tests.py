"""The transaction of a Django ``TestCase`` never commits. The end of the program's own outermost
``atomic()`` block stands for its commit."""

from __future__ import annotations

import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from taskmq.base.drivers.django_private import is_from_test_case

from .django_connections import atomic_blocks_of

__all__ = ["is_in_test_case", "on_commit", "own_blocks"]

NO_SAVEPOINT = "taskmq_no_savepoint"
"""The savepoint id of a block with ``savepoint=False``, whose end would otherwise call nothing."""


def own_blocks(connection: Any) -> int:
    """The number of open ``atomic()`` blocks, without those of a ``TestCase``."""
    return sum(x is None or not is_from_test_case(x) for x in atomic_blocks_of(connection))


def is_in_test_case(connection: Any) -> bool:
    return own_blocks(connection) < len(atomic_blocks_of(connection))


def on_commit(connection: Any, callback: Callable[[], object]) -> None:
    """Like ``connection.on_commit``, but a ``TestCase`` does not keep the callback from running."""
    if not is_in_test_case(connection):
        connection.on_commit(callback)
    elif not (depth := own_blocks(connection)):
        callback()
    else:
        ids = connection.savepoint_ids
        ids[-depth] = ids[-depth] or NO_SAVEPOINT
        if connection not in _followed:
            _followed.add(connection)
            connection.savepoint_commit = partial(_release, connection, connection.savepoint_commit)
            connection.savepoint_rollback = partial(
                _undo, connection, connection.savepoint_rollback
            )
        connection.on_commit(_Callback(callback, ids[-depth]))


_followed: weakref.WeakSet[Any] = weakref.WeakSet()


class _Callback:
    """It is among Django's own, so a rollback discards it. ``captureOnCommitCallbacks`` may call it
    a second time."""

    def __init__(self, function: Callable[[], object], savepoint: str) -> None:
        self._function: Callable[[], object] | None = function
        self.savepoint: str | None = savepoint

    def __call__(self) -> None:
        function, self._function, self.savepoint = self._function, None, None
        if function is not None:
            function()


def _release(connection: Any, release: Callable[[str], None], savepoint: str) -> None:
    if savepoint != NO_SAVEPOINT:
        release(savepoint)
    callbacks = [each[1] for each in connection.run_on_commit if isinstance(each[1], _Callback)]
    due = [each for each in callbacks if each.savepoint == savepoint]
    for each in due:
        each.savepoint = None  # a job that the first one runs may end blocks of its own
    for each in () if connection.needs_rollback else due:
        each()


def _undo(connection: Any, roll_back: Callable[[str], None], savepoint: str) -> None:
    if savepoint != NO_SAVEPOINT:
        roll_back(savepoint)
        return
    connection.needs_rollback = True  # as Django does for a block without a savepoint
    connection.run_on_commit = [x for x in connection.run_on_commit if savepoint not in x[0]]
