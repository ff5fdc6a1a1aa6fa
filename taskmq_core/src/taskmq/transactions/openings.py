"""Tell a job's steps when it opens a connection of sqlite3 or psycopg2."""

from __future__ import annotations

import gc
import sys
import threading
from typing import Any

from taskmq.base.imports import Library

from .base import active_context

__all__ = ["Openings", "report_openings"]

PSYCOPG2 = Library("psycopg2", "psycopg2-binary==2.9.13")

_reporting: set[str] = set()
_installing = threading.Lock()


class Openings:
    """The connections that a run has opened since its last search. Those of sqlite3 have no weak
    references, so one that the program has dropped is let go at the next call."""

    def __init__(self) -> None:
        self._connections: list[Any] = []

    def add(self, connection: object) -> None:
        self._connections = [*self.take(), connection]

    def take(self) -> list[Any]:
        """Remove them all, and return those that the program can still use."""
        opened, self._connections = self._connections, []
        opened.append(object())  # it has the count of what only this list refers to
        *counts, unshared = map(sys.getrefcount, opened)
        return [
            each
            for each, count in zip(opened, counts, strict=False)
            if count > unshared + _own_references(each) and not _is_closed(each)
        ]


def _own_references(connection: object) -> int:
    """Since Python 3.11, the statement cache of a sqlite3 connection refers back to it."""
    caches = [each for each in gc.get_referents(connection) if type(each).__module__ == "functools"]
    parts = gc.get_referents(*caches)
    parts += gc.get_referents(*(each for each in parts if type(each) is dict))
    return sum(each is connection for each in parts)


def _is_closed(connection: Any) -> bool:
    if hasattr(connection, "closed"):
        return bool(connection.closed)
    try:
        return bool(connection.total_changes < 0)
    except connection.ProgrammingError:
        return True


def report_openings() -> int:
    """Hook the drivers that the program has imported so far, and return their number."""
    for name, install in (("sqlite3", _hook_sqlite3), ("psycopg2", _hook_psycopg2)):
        if name not in _reporting and sys.modules.get(name):
            __import__(name)  # waits for a thread that is still importing it
            with _installing:
                if name not in _reporting:
                    install()
                    _reporting.add(name)
    return len(_reporting)


def _report(connection: object) -> None:
    if (context := active_context.get()) is not None and context.journal is not None:
        context.journal.commits.watch.note_opened(connection)


def _hook_sqlite3() -> None:
    def audit(event: str, args: tuple[object, ...]) -> None:
        if event == "sqlite3.connect/handle":
            _report(args[0])

    sys.addaudithook(audit)


def _hook_psycopg2() -> None:
    """``connect`` looks this function up at each call, however it was imported."""
    module = sys.modules["psycopg2"]
    original = PSYCOPG2.get(module, "_connect")

    def connect(*args: object, **kwargs: object) -> object:
        connection = original(*args, **kwargs)
        _report(connection)
        return connection

    vars(module)["_connect"] = connect
