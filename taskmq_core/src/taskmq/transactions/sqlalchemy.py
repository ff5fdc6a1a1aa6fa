"""The transactions of SQLAlchemy's sessions and connections, sync or async.

Sessions and connections are referenced weakly: a program may rely on the garbage collector to
return their connections to the pool.
"""

from __future__ import annotations

import asyncio
import operator
import weakref
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from sqlalchemy import event
from sqlalchemy.engine import Connection, Engine
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Session, SessionTransaction

from taskmq.base.first_use import once
from taskmq.codec.standard_types import mapped_state

from .base import (
    Answer,
    CommitState,
    PendingCommit,
    Transaction,
    active_context,
    current_caller,
    running_step,
)
from .drivers import is_in_transaction, is_sqlite
from .mysql import MYSQL, ask_mysql
from .probes import ask_postgres, is_setting, is_uncounted_write

__all__ = ["open_in_job", "track_sessions", "track_statements", "transaction_of"]

DIALECTS = ("postgresql", "sqlite")
"""Those that a store can share."""
MAX_COMPARED = 1000
"""With more unflushed objects, a session counts as changed without a comparison."""
MAX_ENDED = 64


class _Commit(PendingCommit):
    def __init__(self, transaction: _Tracked, on_commit: Callable[[], None]) -> None:
        self.on_commit = on_commit
        self.depth = transaction.depth
        self.is_rolled_back = False
        self._transaction = transaction

    @property
    def state(self) -> CommitState:
        if not self.is_rolled_back and self._transaction.is_open:
            return CommitState.OPEN
        is_committed = self._transaction.is_committing and not self.is_rolled_back
        return CommitState.COMMITTED if is_committed else CommitState.ROLLED_BACK


class _Tracked(Transaction):
    """One outermost transaction. ``depth`` counts the savepoints since it was first seen."""

    def __init__(self) -> None:
        super().__init__()
        self.depth = 0
        self.is_committing = False
        self.commits: list[_Commit] = []

    @property
    def is_open(self) -> bool:
        raise NotImplementedError

    def end_savepoint(self, *, is_released: bool) -> None:
        for commit in reversed(self.commits):
            if commit.depth < self.depth:
                break
            commit.depth -= 1
            commit.is_rolled_back = commit.is_rolled_back or not is_released
        self.depth -= 1

    def pending_commit(self, on_commit: Callable[[], None]) -> PendingCommit:
        last = self.commits[-1] if self.commits else None
        if (
            last is None
            or last.is_rolled_back
            or (last.depth, last.on_commit) != (self.depth, on_commit)
        ):
            last = _Commit(self, on_commit)
            self.commits.append(last)
        return last


class _OfConnection(_Tracked):
    def __init__(self, connection: Connection) -> None:
        super().__init__()
        self.session: _OfSession | None = None
        self.has_only_queries = True
        """Whether each statement that was seen has returned rows, and was not built as DML."""
        self._engine = connection.engine
        self._connection = weakref.ref(connection)
        self._root = weakref.ref(connection.get_transaction())
        self.needs_query = connection.dialect.name in ("postgresql", *MYSQL)
        self.is_async = connection.dialect.is_async
        driver = _driver_of(connection)
        self._earlier_changes = driver.total_changes if is_sqlite(driver) else 0

    @property
    def is_open(self) -> bool:
        root = self._root()
        return root is not None and root.is_active

    @property
    def database(self) -> object:
        return self._engine

    @property
    def connection(self) -> object | None:
        connection = self._connection()
        if connection is None or connection.invalidated or connection.dialect.name not in DIALECTS:
            return None
        if not connection.dialect.is_async:
            return connection
        from sqlalchemy.ext.asyncio import AsyncConnection, AsyncEngine  # needs greenlet

        return AsyncConnection(AsyncEngine(self._engine), connection)

    @property
    def driver(self) -> Any:
        return _driver_of(self._connection())

    @property
    def locked_file(self) -> str | None:
        driver = self.driver
        return (
            self._engine.url.database if is_sqlite(driver) and is_in_transaction(driver) else None
        )

    @property
    def has_only_settings(self) -> bool:
        root = self._root()
        return root is not None and _only_settings.get(root, False)

    def probe(self) -> object:
        connection = self._connection()
        driver = _driver_of(connection)
        if connection is None or driver is None:
            return Answer.UNKNOWN
        if self._engine.name in MYSQL:
            return ask_mysql(driver, connection.connection.dbapi_connection)
        if self.needs_query:
            return ask_postgres(driver, connection.connection.dbapi_connection)
        if is_in_transaction(driver) is False:
            return Answer.NOTHING
        if is_sqlite(driver):
            return driver.total_changes - self._earlier_changes or Answer.NOTHING
        return Answer.UNKNOWN

    def before_use(self) -> None:
        """MySQL's counts include the connection's earlier transactions, so a step that begins one
        has to read them first."""
        is_unused = self.answer is Answer.NOTHING and not self.unconfirmed
        if is_unused and self._engine.name in MYSQL and running_step():
            self.answer = self.probe()

    def may_have_written(self) -> bool:
        """Children must be able to start after a query, also if the database cannot be asked."""
        if self._engine.name in DIALECTS:
            return super().may_have_written()
        return not self.has_only_queries

    async def aprobe(self) -> object:
        from sqlalchemy.util import greenlet_spawn  # needs greenlet

        return await greenlet_spawn(self.probe)


class _OfSession(_Tracked):
    def __init__(self, session: Session) -> None:
        super().__init__()
        self._session = weakref.ref(session)
        self._seen: list[object] = []
        """The attributes of the unflushed objects."""
        self._has_too_many = self.is_flush_next = self.is_flushing = False
        self.connections: set[_Tracked] = set()
        self.has_ended = False
        self.is_releasing = False

    @property
    def is_open(self) -> bool:
        return not self.has_ended and self._session() is not None

    @property
    def database(self) -> object:
        session = self._session()
        try:
            return self if session is None else session.get_bind().engine
        except InvalidRequestError:  # each model has its own bind
            return self

    @property
    def connection(self) -> object | None:
        session, engine = self._session(), self.database
        if session is None or not isinstance(engine, Engine) or engine.name not in DIALECTS:
            return None
        if not engine.dialect.is_async:
            return session
        from sqlalchemy.ext.asyncio import async_session  # needs greenlet

        return async_session(session)

    def changes(self) -> object:
        """A changed object counts when it is first seen, and not again when it is flushed: a step
        that only reads may flush what the task has changed before."""
        session, self.is_flush_next = self._session(), False
        objects = []
        if session is not None and not self._has_too_many:
            objects = [*session.new, *session.dirty, *session.deleted]
        self._has_too_many = self._has_too_many or len(objects) > MAX_COMPARED
        values = (
            []
            if self._has_too_many
            else [p for o in objects for v in vars(o).values() for p in _parts(v)]
        )
        values += [] if session is None or self._has_too_many else session.deleted
        if self._has_too_many or (values and not _are_same(values, self._seen)):
            self.writes += 1
        self._seen = values
        return self.writes or None

    @property
    def parts(self) -> list[Transaction]:
        return list(self.connections)

    def begin_flush(self) -> None:
        """The database cannot tell a flush from the running step's own writes, so it is asked
        before and after."""
        self.is_flush_next = True
        for each in self.parts if running_step() else ():
            each.note_answer(each.probe())

    def end_flush(self) -> None:
        for each in self.parts if self.is_flushing and running_step() else ():
            each.answer = each.probe()
        self.is_flushing, self._has_too_many, self._seen = False, False, []


def _are_same(one: list[object], other: list[object]) -> bool:
    return len(one) == len(other) and all(map(operator.is_, one, other))


def _parts(value: object) -> Iterable[object]:
    if isinstance(value, dict):
        return value, *value, *value.values()
    return (value, *value) if isinstance(value, list | set) else (value,)


def _driver_of(connection: Connection | None) -> Any:
    if connection is None or connection.closed or connection.invalidated:
        return None
    return connection.connection.driver_connection


_known: weakref.WeakKeyDictionary[Session | Connection, _Tracked] = weakref.WeakKeyDictionary()
_only_settings: weakref.WeakKeyDictionary[object, bool] = weakref.WeakKeyDictionary()
"""`Transaction.has_only_settings`, by SQLAlchemy's transaction."""
T = TypeVar("T", Session, Connection)


def _track(owner: T, kind: Callable[[T], _Tracked]) -> _Tracked | None:
    """The owner's open transaction, which is added to those of the running job."""
    context = active_context.get()
    if context is None or not owner.in_transaction():
        return None
    transaction = _known.get(owner)
    if transaction is None or not transaction.is_open:
        transaction = _known[owner] = kind(owner)
    in_job = context.transactions = {} if context.transactions is None else context.transactions
    if len(in_job) > MAX_ENDED:
        open_in_job(in_job)
    in_job[transaction] = None
    return transaction


def open_in_job(transactions: dict[Transaction, None]) -> list[Transaction]:
    """The open ones among a job's transactions. The others are removed."""
    for each in list(transactions):
        if isinstance(each, _Tracked) and not each.is_open:
            transactions.pop(each, None)
    return list(transactions)


def transaction_of(value: Any) -> Transaction | None:
    """Track the transaction of a session, a connection or a mapped object, if it has one."""
    state = mapped_state(value)
    if state is None and not _is_from_sqlalchemy(type(value)):
        return None
    fields = getattr(value, "__dict__", {})
    value = fields.get("sync_session", value) if state is None else state.session
    if isinstance(value, Session):
        return _track(value, _OfSession)
    value = getattr(value, "sync_connection", value)
    return _track(value, _OfConnection) if isinstance(value, Connection) else None


def _is_from_sqlalchemy(kind: type) -> bool:
    return any(str(base.__module__).startswith("sqlalchemy.") for base in kind.__mro__)


# -- sessions --------------------------------------------------------------------------------


@once
def track_sessions() -> None:
    """Note the sessions that jobs use. A job may begin one before its first step."""
    event.listen(Session, "after_transaction_create", _session_began)
    event.listen(Session, "after_begin", _session_connected)
    event.listen(Session, "before_flush", _session_flushing)
    event.listen(Session, "after_commit", _session_committed)
    event.listen(Session, "after_transaction_end", _session_ended)
    event.listen(Engine, "after_cursor_execute", _note_setting)


def _note_setting(connection: Connection, cursor: Any, statement: str, *_: object) -> None:
    root = connection.get_transaction() if connection.dialect.name == "postgresql" else None
    if root is not None and _only_settings.get(root, True):
        _only_settings[root] = is_setting(cursor, statement)


def _session_began(session: Session, transaction: SessionTransaction) -> None:
    tracked = _track(session, _OfSession)
    if tracked is not None and transaction.nested:
        tracked.depth += 1
    elif isinstance(tracked, _OfSession):  # a flush has an inner transaction, as a bulk insert has
        tracked.is_flushing, tracked.is_flush_next = tracked.is_flush_next, False


def _session_connected(session: Session, _: object, connection: Connection) -> None:
    tracked, of_session = _track(connection, _OfConnection), _known.get(session)
    if isinstance(tracked, _OfConnection) and isinstance(of_session, _OfSession):
        tracked.session = of_session
        of_session.connections.add(tracked)
        tracked.before_use()


def _session_flushing(session: Session, *_: object) -> None:
    if isinstance(tracked := _known.get(session), _OfSession):
        context = active_context.get()
        if context is None or context.journal is None:
            tracked.note_write()
        else:
            tracked.changes()
        tracked.begin_flush()


def _session_committed(session: Session) -> None:
    if isinstance(tracked := _known.get(session), _OfSession):
        tracked.is_releasing = session.in_nested_transaction()
        tracked.is_committing = not tracked.is_releasing


def _session_ended(session: Session, transaction: SessionTransaction) -> None:
    tracked = _known.get(session)
    if not isinstance(tracked, _OfSession):
        return
    if transaction.nested:
        tracked.end_savepoint(is_released=tracked.is_releasing)
        tracked.is_releasing = False
    elif transaction.parent is not None:
        tracked.end_flush()
    else:
        tracked.has_ended = True
        del _known[session]
        if tracked.is_committing and not _is_on_event_loop():
            commits = (
                commit for each in (tracked, *tracked.connections) for commit in each.commits
            )
            for on_commit in {commit.on_commit for commit in commits}:
                on_commit()


def _is_on_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


# -- connections -----------------------------------------------------------------------------


@once
def track_statements() -> None:
    """Count the writes of jobs with steps. Listeners slow down every engine of the process a
    little, so they are added with the first step."""
    track_sessions()
    event.listen(Session, "after_attach", lambda session, _: _track(session, _OfSession))
    event.listen(Engine, "before_cursor_execute", _executing)
    event.listen(Engine, "after_cursor_execute", _executed)
    event.listen(Engine, "savepoint", _savepoint_began)
    event.listen(Engine, "release_savepoint", _savepoint_released)
    event.listen(Engine, "rollback_savepoint", _savepoint_rolled_back)
    event.listen(Engine, "commit", _committing)
    event.listen(Engine, "commit_twophase", _committing)
    event.listen(Engine, "handle_error", _failed)


def _executing(connection: Connection, *_: object) -> None:
    context = active_context.get()
    if context is None or context.journal is None:
        return
    if isinstance(tracked := _track(connection, _OfConnection), _OfConnection):
        tracked.owner = current_caller()
        tracked.before_use()
        if not (tracked.session and tracked.session.is_flushing):
            tracked.unconfirmed.add(running_step())


def _executed(
    connection: Connection, cursor: Any, statement: str, _: object, execution: Any, *__: object
) -> None:
    tracked = _known.get(connection)
    if isinstance(tracked, _OfConnection) and not (tracked.session and tracked.session.is_flushing):
        driver = _driver_of(connection)
        is_dml = execution is not None and execution.is_crud
        tracked.has_only_queries &= bool(cursor.description) and not is_dml
        tracked.writes += is_uncounted_write(driver, connection.connection, cursor, statement)


def _savepoint_began(connection: Connection, *_: object) -> None:
    if (tracked := _known.get(connection)) is not None:
        tracked.depth += 1


def _savepoint_released(connection: Connection, *_: object) -> None:
    if (tracked := _known.get(connection)) is not None:
        tracked.end_savepoint(is_released=True)


def _savepoint_rolled_back(connection: Connection, *_: object) -> None:
    if (tracked := _known.get(connection)) is not None:
        tracked.end_savepoint(is_released=False)


def _committing(connection: Connection, *_: object) -> None:
    """The event comes before the commit, and `_failed` follows if that fails."""
    if (tracked := _known.get(connection)) is not None and tracked.is_open:
        tracked.is_committing = True


def _failed(error: Any) -> None:
    tracked = None if error.connection is None else _known.get(error.connection)
    if tracked is not None and tracked.is_open:
        tracked.is_committing = False
