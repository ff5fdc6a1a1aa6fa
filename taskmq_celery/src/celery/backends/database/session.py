"""Manage SQLAlchemy engines and sessions, and create missing tables."""

from __future__ import annotations

import time
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any

from kombu.utils.compat import register_after_fork  # type: ignore[attr-defined]  # not exported
from sqlalchemy import create_engine, inspect, text
from sqlalchemy.engine import make_url
from sqlalchemy.exc import DatabaseError
from sqlalchemy.orm import declarative_base, sessionmaker
from sqlalchemy.pool import NullPool

from celery.utils.log import get_logger
from celery.utils.time import get_exponential_backoff_interval

from .engines import close_after_use, closes_after_use, shared_engine, with_bounded_pool
from .row_format import set_app, stores_pickles

__all__ = ("SessionManager",)

logger = get_logger(__name__)

ResultModelBase: Any = declarative_base()

PREPARE_MODELS_MAX_RETRIES = 10
"""When several workers create the tables at once, all but one fail and retry."""

ADDED_LATER = ("children", "stamps")
"""Columns that the tables of Celery 5.6 and earlier lack."""


def _after_fork_cleanup_session(session: SessionManager) -> None:
    session._after_fork()


def column_names(bind: Any, table: Any) -> set[str]:
    """The columns that a table has in the database."""
    return {each["name"] for each in inspect(bind).get_columns(table.name, table.schema)}


class SessionManager:
    """Keeps one engine per database. ``engine_callback`` is called with each new engine."""

    _app: Any = None
    """The app whose settings decide the format of the rows."""
    _lacks_columns = False
    """Whether the columns in `ADDED_LATER` were found to be missing."""

    def __init__(self, engine_callback: Callable[[Any], Any] | None = None) -> None:
        self._engines: dict[str, Any] = {}
        self._sessions: dict[str, Any] = {}
        self.forked = False
        self.prepared = False
        self.engine_callback = engine_callback
        if register_after_fork is not None:
            register_after_fork(self, _after_fork_cleanup_session)

    def _after_fork(self) -> None:
        self.forked = True
        self._engines, self._sessions = {}, {}

    def get_engine(self, dburi: str, **kwargs: Any) -> Any:
        """The engine for a database. The backends of one app share it, except on SQLite."""
        if dburi not in self._engines:
            if self._app is None or make_url(dburi).get_backend_name() == "sqlite":
                self._engines[dburi] = self._own_engine(dburi, kwargs)
            else:
                key = weakref.ref(self._app), id(self.engine_callback), self.forked, dburi, kwargs
                create = partial(self._bounded_engine, dburi, kwargs)
                self._engines[dburi] = shared_engine(key, create)
        return self._engines[dburi]

    def _own_engine(self, dburi: str, options: dict[str, Any]) -> Any:
        """As in Celery, connections are pooled only in child processes."""
        if not self.forked:
            options = {name: options[name] for name in options if not _is_pool_option(name)}
            options["poolclass"] = NullPool
        return self._announced(create_engine(dburi, **options))

    def _bounded_engine(self, dburi: str, options: dict[str, Any]) -> Any:
        """Connections stay open only in child processes, or if the options ask for that."""
        engine = create_engine(dburi, **with_bounded_pool(options))
        if not (self.forked or options.keys() & {"pool", "pool_size", "poolclass"}):
            close_after_use(engine)
        return self._announced(engine)

    def _announced(self, engine: Any) -> Any:
        if self._app is not None:
            set_app(self._app, engine.dialect)
        if self.engine_callback is not None:
            self.engine_callback(engine)
        return engine

    def create_session(
        self, dburi: str, short_lived_sessions: bool = False, **kwargs: Any
    ) -> tuple[Any, Any]:
        """The engine for a database, and its session factory."""
        engine = self.get_engine(dburi, **kwargs)
        if short_lived_sessions or dburi not in self._sessions:
            self._sessions[dburi] = sessionmaker(bind=engine)
        return engine, self._sessions[dburi]

    def invalidate(self, dburi: str) -> None:
        """Forget the engine of a database, and close its connections."""
        self._sessions.pop(dburi, None)
        engine = self._engines.pop(dburi, None)
        if engine is not None and not closes_after_use(engine):  # a new pool would double the limit
            engine.dispose()

    def prepare_models(self, engine: Any) -> None:
        """Create the tables, once."""
        if self.prepared:
            return
        has_pickles = stores_pickles(engine.dialect)
        for table in ResultModelBase.metadata.tables.values():
            for column in table.columns:
                if column.name in ADDED_LATER:
                    column.system = has_pickles  # CREATE TABLE leaves a system column out
        for retries in range(PREPARE_MODELS_MAX_RETRIES + 1):
            try:
                ResultModelBase.metadata.create_all(engine)
                break
            except DatabaseError:
                if retries == PREPARE_MODELS_MAX_RETRIES:
                    raise
                time.sleep(get_exponential_backoff_interval(10, retries, 1000, True) / 1000)
        if not has_pickles:
            self._migrate_missing_columns(engine)
        self.prepared = True

    def _migrate_missing_columns(self, engine: Any) -> None:
        """Add the columns that an old table lacks. If that fails, the backend works without
        them."""
        try:
            inspector = inspect(engine)
            for table in ResultModelBase.metadata.sorted_tables:
                if not inspector.has_table(table.name, schema=table.schema):
                    continue
                existing = column_names(engine, table)
                for column in table.columns:
                    if column.name in ADDED_LATER and column.name not in existing:
                        self._add_column(engine, table, column)
        except Exception as error:
            logger.warning("Failed to look for missing columns of the result tables: %r", error)

    def _add_column(self, engine: Any, table: Any, column: Any) -> None:
        quote = engine.dialect.identifier_preparer
        kind = column.type.compile(dialect=engine.dialect)
        name = quote.format_column(column)
        statement = f"ALTER TABLE {quote.format_table(table)} ADD COLUMN {name} {kind}"
        try:
            with engine.begin() as connection:
                connection.execute(text(statement))
        except Exception as error:
            logger.warning(
                "Failed to add missing column %s to %s, so results are stored without it. "
                "The table's owner can add it with: %s. The error was %r",
                column.name,
                table.name,
                statement,
                error,
            )

    def session_factory(self, dburi: str, **kwargs: Any) -> Any:
        """A new session, after creating the tables if necessary."""
        engine, session = self.create_session(dburi, **kwargs)
        self.prepare_models(engine)
        return session()


def _is_pool_option(option: str) -> bool:
    return "pool" in option or option == "max_overflow"
