"""A psycopg connection with a client-side timeout, which the driver does not offer."""

from __future__ import annotations

import math
import select
import time
from collections.abc import Mapping, Sequence
from functools import cached_property
from typing import Any, TypeVar, cast

import psycopg
from psycopg.abc import PQGen
from psycopg.conninfo import make_conninfo
from psycopg.waiting import wait_select

from taskmq.base.deadlines import left
from taskmq.transports._poll import POLLIN, SelectPoll, has_system_poll, new_poll

from .options import Options

__all__ = ["NO_ANSWER", "Connection", "Rows", "Values", "connect"]

R = TypeVar("R")
Rows = list[tuple[Any, ...]]
Values = Sequence[object] | Mapping[str, object]

PREPARE_THRESHOLD = 2
"""Executions of a statement before psycopg prepares it, which takes an extra round trip."""
ROLE_CHECK_INTERVAL = 10.0
"""Seconds for which a connection to a read-only server is kept for reading."""
NO_ANSWER = "no answer"
CHECK_INTERVAL = 0.1
"""Seconds between two checks of the deadline while the server is silent."""


class Connection(psycopg.Connection[tuple[Any, ...]]):
    """A connection that raises ``psycopg.OperationalError`` when the server does not answer."""

    call_timeout = 5.0
    """The timeout of each operation, in seconds. The connection is unusable after a timeout."""
    needs_begin = False
    """Whether each statement needs a transaction around it, to choose the isolation level."""
    pid = 0
    """The process id that the server reported at login."""
    is_crowded = False
    """Whether the server had few connections left when this one was opened."""
    is_lent = False
    """Whether an event loop is using it."""
    role_check_at = 0.0
    """From when it is closed if its server is read-only (monotonic)."""
    used_at = 0.0
    closes_at = math.inf
    """When the pool last got it back, and when it closes it at the latest (monotonic)."""

    def run(self, statement: str, values: Values, timeout: float) -> Rows:
        """Execute a statement and return its rows, if any. Raises ``psycopg.Error``."""
        self.call_timeout = timeout
        cursor = self._shared_cursor.execute(statement, values)
        return [] if cursor.rownumber is None else cursor.fetchall()

    @cached_property
    def _shared_cursor(self) -> psycopg.Cursor[tuple[Any, ...]]:
        """A cursor that is reused keeps its adapters when it repeats a statement."""
        return self.cursor(binary=True)

    @cached_property
    def prepared_on_loop(self) -> set[bytes]:
        """The names of the statements that loop_statements.py has prepared."""
        return set()

    def is_read_only(self) -> bool:
        """What the server last reported, without a round trip. PostgreSQL 13 does not report it."""
        names = b"default_transaction_read_only", b"in_hot_standby"
        return any(self.pgconn.parameter_status(name) == b"on" for name in names)

    def has_input(self) -> bool:
        """Whether the socket is readable. On an idle connection, the server has closed it."""
        return bool(self._input_poll.poll(0))

    @cached_property
    def _input_poll(self) -> select.poll | SelectPoll:
        poll = new_poll()
        poll.register(self.fileno(), POLLIN)
        return poll

    def wait(self, gen: PQGen[R], *args: Any, **kwargs: Any) -> R:
        gen = _with_timeout(gen, self.call_timeout)
        if has_system_poll():
            return super().wait(gen, *args, **kwargs)
        # psycopg's default would block all greenlets under eventlet, and under gevent when the
        # driver was imported before the monkey patch.
        return wait_select(gen, self.fileno(), CHECK_INTERVAL)


def _with_timeout(gen: PQGen[R], timeout: float) -> PQGen[R]:
    """Wrap a driver operation. psycopg resumes it at intervals even if the socket is not ready."""
    deadline = time.monotonic() + timeout
    try:
        wanted = next(gen)
        while True:
            ready = yield wanted
            if not ready and time.monotonic() >= deadline:
                raise psycopg.OperationalError(f"{NO_ANSWER} within {timeout:.3g} seconds")
            wanted = gen.send(ready)
    except StopIteration as end:
        return cast("R", end.value)


def connect(options: Options) -> Connection:
    """Open a connection in autocommit mode. Raises ``psycopg.Error``."""
    conninfo = options.conninfo
    if options.credentials is not None:
        conninfo = make_conninfo(conninfo, **options.credentials.get(left(options.timeout)))
    # Split the remaining time between the hosts. libpq takes whole seconds, and at least two.
    connection = Connection.connect(
        conninfo,
        connect_timeout=max(2, int(left(options.connect_timeout * options.hosts) / options.hosts)),
        autocommit=True,
        prepare_threshold=None if options.pooler else PREPARE_THRESHOLD,
    )
    connection.call_timeout = options.timeout
    connection.pid = connection.info.backend_pid
    connection.role_check_at = time.monotonic() + ROLE_CHECK_INTERVAL
    return connection
