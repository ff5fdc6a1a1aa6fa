"""``db+postgresql://…``, ``db+sqlite:///…``: results in a database, through SQLAlchemy.

Celery up to 5.6 stores pickles regardless of the result serializer, and so does this backend for a
program that comes from there. Other programs read such rows if they contain only standard types, or
if ``pickle`` is accepted.
"""

from __future__ import annotations

import multiprocessing
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta, timezone
from functools import partial, wraps
from typing import Any

from kombu.exceptions import EncodeError
from kombu.utils.encoding import ensure_bytes
from kombu.utils.imports import symbol_by_name

from celery import states
from celery.backends.base import BaseBackend
from celery.backends.open_chords import OPEN_CHORD, in_batches, needed_results
from celery.backends.overwrites import SuccessOverwrites, replaces_success
from celery.exceptions import ImproperlyConfigured
from celery.result import result_from_tuple
from celery.utils.log import get_logger
from celery.utils.time import maybe_timedelta
from taskmq.base.celery.releases import Choice, follows_5_6

try:
    import sqlalchemy  # noqa: F401  # optional dependency
except ImportError:
    raise ImproperlyConfigured(
        "The database result backend requires SQLAlchemy to be installed."
        "See https://pypi.org/project/SQLAlchemy/"
    ) from None

from sqlalchemy.exc import DatabaseError, InterfaceError, InvalidRequestError, StatementError
from sqlalchemy.exc import TimeoutError as PoolTimeout
from sqlalchemy.orm import undefer_group
from sqlalchemy.orm.attributes import flag_modified, set_committed_value
from sqlalchemy.orm.exc import StaleDataError

from .models import OPTIONAL, Task, TaskExtended, TaskSet
from .pickles import _PlainDataUnpickler as _PlainDataUnpickler
from .pickles import is_pickle, load_any, load_group, load_plain
from .row_format import Serialized, set_app
from .session import ADDED_LATER, SessionManager, column_names

__all__ = ("DatabaseBackend",)

logger = get_logger(__name__)

RETRYABLE_DB_ERRORS = (DatabaseError, InterfaceError, InvalidRequestError, StaleDataError)
MAX_RETRIES = 3
PICKLE = "application/x-python-serialize"

EXTENDED = ("name", "worker", "retries", "queue")


@contextmanager
def session_cleanup(session: Any) -> Iterator[None]:
    """Close a session after the block, with a rollback if the block raises."""
    try:
        yield
    except Exception:
        session.rollback()
        raise
    finally:
        session.close()


def retry(fun: Callable[..., Any]) -> Callable[..., Any]:
    """Retry a function on database errors, up to its ``max_retries`` keyword (3 attempts by
    default)."""

    @wraps(fun)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        left = kwargs.pop("max_retries", MAX_RETRIES)
        while True:
            left -= 1
            try:
                return fun(*args, **kwargs)
            except RETRYABLE_DB_ERRORS as error:
                _report_retryable(args[0] if args else None, error)
                logger.warning("Failed operation %s. Retrying %s more times.", fun.__name__, left)
                if left <= 0:
                    raise

    return wrapper


def _report_retryable(backend: Any, error: Exception) -> None:
    if hasattr(backend, "on_backend_retryable_error"):
        try:
            backend.on_backend_retryable_error(error)
        except Exception:
            logger.exception("on_backend_retryable_error of %s failed", type(backend).__name__)


def _commit(session: Any) -> None:
    """Raises `EncodeError` for a value that cannot be pickled."""
    try:
        session.commit()
    except StatementError as error:
        if isinstance(error.orig, EncodeError):
            raise error.orig from error.orig.__cause__
        raise


def _seconds_ago(seconds: float) -> datetime:
    """A value for ``date_done``, which is UTC without a time zone."""
    return datetime.fromtimestamp(time.time() - seconds, timezone.utc).replace(tzinfo=None)


class DatabaseBackend(SuccessOverwrites, BaseBackend):
    """Stores records in tables of a database."""

    subpolling_interval = 0.5
    _registers_open_chords = True
    supports_result_compression = True

    task_cls: Any = Task
    taskset_cls: Any = TaskSet
    _column_names: set[str] | None = None

    def __init__(
        self,
        dburi: str | None = None,
        engine_options: Any = None,
        url: str | None = None,
        **kwargs: Any,
    ) -> None:
        engine_callback = kwargs.pop("engine_callback", None)
        super().__init__(expires_type=maybe_timedelta, url=url, **kwargs)
        conf = self.app.conf
        if self.extended_result:
            self.task_cls = TaskExtended
        self.url: Any = url or dburi or conf.database_url
        if not self.url:
            raise ImproperlyConfigured(
                "Missing connection string! Do you have the database_url setting set to a "
                "real value?"
            )
        self.engine_options = {**(conf.database_engine_options or {}), **(engine_options or {})}
        self.short_lived_sessions = kwargs.get(
            "short_lived_sessions", conf.database_short_lived_sessions
        )
        self._retry_settings()
        schemas, names = conf.database_table_schemas or {}, conf.database_table_names or {}
        self.task_cls.configure(schema=schemas.get("task"), name=names.get("task"))
        self.taskset_cls.configure(schema=schemas.get("group"), name=names.get("group"))
        set_app(self.app)
        self.session_manager = SessionManager(self._callback(engine_callback))
        self.session_manager._app = self.app
        # A child builds its own backend after the fork, too late for the manager's hook.
        self.session_manager.forked = multiprocessing.current_process().name != "MainProcess"
        at_setup = "database_create_tables_at_setup"
        is_lazy = follows_5_6(conf, Choice.LAZY_TABLES) and not conf.value_set_for(at_setup)
        if conf.get(at_setup, True) and not is_lazy:
            self._create_tables()

    def _retry_settings(self) -> None:
        """Unlike other backends, this one retries unless the settings say otherwise."""
        conf = self.app.conf
        always, max_retries = (
            conf[name] if conf.value_set_for(name) else None
            for name in ("result_backend_always_retry", "result_backend_max_retries")
        )
        self.always_retry = True if always is None else always
        self.max_retries = MAX_RETRIES if max_retries is None else max_retries
        if self._stores_pickles:  # There, these settings only add to the built-in attempts.
            self.always_retry = True
            self.max_retries = (
                max(MAX_RETRIES, conf.result_backend_max_retries or 0) if always else MAX_RETRIES
            )

    @property
    def _stores_pickles(self) -> bool:
        return follows_5_6(self.app.conf, Choice.DATABASE_ROWS)

    @property
    def _uses_optional_columns(self) -> bool:
        return not (self.session_manager._lacks_columns is True or self._stores_pickles)

    def _callback(self, given: Any) -> Any:
        found = self.app.conf.get("database_engine_callback", None) if given is None else given
        if isinstance(found, str):
            found = symbol_by_name(found)
        if found is not None and not callable(found):
            raise ImproperlyConfigured(f"database_engine_callback must be callable, got {found!r}")
        return found

    @property
    def extended_result(self) -> bool:
        """Whether records include the task's name and arguments (``result_extended``)."""
        return bool(self.app.conf.find_value_for_key("extended", "result"))

    def _create_tables(self) -> None:
        """Create the tables now, so that a failure does not wait for the first result."""
        self._call_with_retries(lambda: self.ResultSession().close())

    def ResultSession(self, session_manager: Any = None) -> Any:  # noqa: N802  # Celery's name
        """A new session."""
        return (session_manager or self.session_manager).session_factory(
            dburi=self.url,
            short_lived_sessions=self.short_lived_sessions,
            **self.engine_options,
        )

    def close(self) -> None:
        self.session_manager.invalidate(self.url)

    # -- retries -----------------------------------------------------------------------------

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, (*RETRYABLE_DB_ERRORS, PoolTimeout))

    def on_backend_retryable_error(self, exc: BaseException) -> None:
        self.session_manager.invalidate(self.url)

    def _call_with_retries(self, call: Callable[[], Any]) -> Any:
        """Return ``call()``, retrying on database errors. The last error is raised unwrapped."""
        retries = 0
        while True:
            try:
                return call()
            except Exception as error:
                can_retry = self.always_retry and self.exception_safe_to_retry(error)
                if not can_retry or retries >= self.max_retries:
                    raise
                retries += 1
                self._before_retry(error, retries)

    def forget(self, task_id: str) -> None:
        self._cache.pop(task_id, None)
        self._call_with_retries(partial(self._forget, task_id))

    def save_group(self, group_id: str, result: Any) -> Any:
        return self._call_with_retries(partial(self._save_group, group_id, result))

    def get_group_meta(self, group_id: str, cache: bool = True) -> Any:
        return self._call_with_retries(partial(super().get_group_meta, group_id, cache))

    def delete_group(self, group_id: str) -> Any:
        return self._call_with_retries(partial(super().delete_group, group_id))

    def task_result_exists(self, task_id: str) -> bool:
        return bool(self._call_with_retries(partial(self._task_result_exists, task_id)))

    def cleanup(self) -> None:
        """Delete expired records."""
        self._call_with_retries(self._cleanup)

    # -- records -----------------------------------------------------------------------------

    def _query_task(self, session: Any, task_id: str, for_update: bool = False) -> Any:
        """A task's row, or ``None``. Columns that the table lacks are left out."""
        query = session.query(self.task_cls)
        if for_update:
            query = query.with_for_update().populate_existing()

        def first(rows: Any) -> Any:
            return next(iter(rows.filter(self.task_cls.task_id == task_id)), None)

        if self._uses_optional_columns:
            try:
                return first(query.options(undefer_group(OPTIONAL)))
            except DatabaseError as error:
                if not any(name in str(error.orig).lower() for name in ADDED_LATER):
                    raise
                session.rollback()  # PostgreSQL has aborted the transaction
        task = first(query)
        if not self._stores_pickles:
            self.session_manager._lacks_columns = True
            if isinstance(task, Task):  # reading them must not load them
                for name in ADDED_LATER:
                    if hasattr(type(task), name):
                        set_committed_value(task, name, None)
        return task

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> None:
        keeps_success = not replaces_success(self.app.conf, state, request)
        session = self.ResultSession()
        with session_cleanup(session):
            task = self._query_task(session, task_id)
            if task is None:
                task = self.task_cls(task_id)
                task.task_id = task_id
                session.add(task)
                session.flush()
            # It may have succeeded since: re-read it with a lock.
            elif keeps_success and task.status != states.SUCCESS:
                task = self._query_task(session, task_id, for_update=True) or task
            if keeps_success and task.status == states.SUCCESS:
                return
            self._update_result(task, result, state, traceback=traceback, request=request)
            for name in ("status", "result", "traceback"):
                flag_modified(task, name)  # the row may have changed since: write all or nothing
            _commit(session)

    def _update_result(
        self, task: Any, result: Any, state: str | None, traceback: Any = None, request: Any = None
    ) -> None:
        meta = self._get_result_meta(
            result, state, traceback, request, format_date=False, encode=True
        )
        if self._stores_pickles:
            self._update_pickled(task, meta)
            return
        task.result = ensure_bytes(self.encode(result))
        task.status = state
        task.traceback = traceback
        children = meta.get("children")
        if self._uses_optional_columns and hasattr(type(task), "children"):
            task.children = None if children is None else ensure_bytes(self.encode(children))
        if not self.extended_result or not hasattr(self.task_cls, "args"):
            return
        for name in EXTENDED:
            if name in meta:
                setattr(task, name, meta[name])
        for name in ("args", "kwargs"):
            if name in meta:
                setattr(task, name, meta[name])
        declared = meta.get("stamped_headers")
        if declared and self._uses_optional_columns:
            stamps = {
                "stamped_headers": list(declared),
                "stamps": {name: meta[name] for name in declared if name in meta},
            }
            task.stamps = ensure_bytes(self.encode(stamps))

    def _update_pickled(self, task: Any, meta: dict[str, Any]) -> None:
        """Fill each column, a custom model's too, from the field of its name."""
        if meta["date_done"] is not None:
            meta["date_done"] = self._task_date(0)
        for column in self.task_cls.__table__.columns:
            if column.name not in ("id", "task_id", *ADDED_LATER):
                setattr(task, column.name, meta.get(column.name))

    def _task_date(self, seconds_ago: float) -> datetime:
        """A value for a task's ``date_done``. SQLite and MySQL store it without its zone."""
        if not self._stores_pickles:
            return _seconds_ago(seconds_ago)
        is_local = follows_5_6(self.app.conf, Choice.DATABASE_DATES)
        now: datetime = self.app.now() if is_local else datetime.now(timezone.utc)
        return now - timedelta(seconds=seconds_ago)

    def _get_task_meta_for(self, task_id: str) -> dict[str, Any]:
        session = self.ResultSession()
        with session_cleanup(session):
            task = self._query_task(session, task_id)
            if task is None:
                task = self.task_cls(task_id)
                task.status = states.PENDING
                task.result = None
            data = task.to_dict()
            if self._may_be_5_7_row(data["result"]):
                data.update(self._fields_of_5_7(session, task_id))
        if self._is_payload(data["result"]):
            data["result"] = self._decode_stored_result(data["result"])
        for name in ("args", "kwargs", "children"):
            if data.get(name) is not None:
                data[name] = self._decode_stored_result(data[name])
        stamps = data.pop("stamps", None)
        if stamps:
            data.update(self._stamps(stamps))
        return self.meta_from_decoded(data)

    def _may_be_5_7_row(self, stored: Any) -> bool:
        """Whether a process that stores pickles has read a row that may be in 5.7's format."""
        is_alike = self.serializer == "pickle"
        return self._stores_pickles and (is_alike or isinstance(stored, Serialized))

    def _fields_of_5_7(self, session: Any, task_id: str) -> dict[str, Any]:
        columns = self._columns_of_5_7(session)
        row = columns and session.query(*columns).filter(self.task_cls.task_id == task_id).first()
        return {name: value for name, value in row._asdict().items() if value} if row else {}

    def _columns_of_5_7(self, session: Any) -> list[Any]:
        """The columns that the table has if a process that follows 5.7 has used it."""
        if self._column_names is None:
            self._column_names = column_names(session.connection(), self.task_cls.__table__)
        found = self._column_names.intersection(ADDED_LATER)
        return [getattr(self.task_cls, name) for name in found if hasattr(self.task_cls, name)]

    def _stamps(self, payload: Any) -> dict[str, Any]:
        try:
            stamps = self._decode_stored_result(payload)
        except Exception as error:
            logger.warning("The stamps of a stored result cannot be read: %r", error)
            return {}
        if not isinstance(stamps, dict):
            return {}
        found = dict(stamps.get("stamps") or {})
        if stamps.get("stamped_headers"):
            found["stamped_headers"] = stamps["stamped_headers"]
        return found

    def _is_payload(self, stored: Any) -> bool:
        """Whether the value of a ``result`` column has yet to be decoded."""
        return isinstance(stored, Serialized) or not self._stores_pickles

    def _decode_stored_result(self, payload: Any, load: Callable[..., Any] = load_plain) -> Any:
        """Decode a column written by this backend or by Celery 5.6."""
        if payload is None:
            return None
        payload = bytes(payload)
        accepts_pickle = PICKLE in (self.accept or ())
        if not is_pickle(payload) or (accepts_pickle and self.serializer == "pickle"):
            return self.decode(payload)
        logger.warning(
            "A stored result is a pickle, not %s: written by Celery 5.6 or before", self.serializer
        )
        return (load_any if accepts_pickle else load)(payload, self.app)

    def _task_result_exists(self, task_id: str) -> bool:
        session = self.ResultSession()
        with session_cleanup(session):
            found = session.query(self.task_cls.task_id).filter(self.task_cls.task_id == task_id)
            return found.first() is not None

    def _forget(self, task_id: str) -> None:
        session = self.ResultSession()
        with session_cleanup(session):
            session.query(self.task_cls).filter(self.task_cls.task_id == task_id).delete()
            session.commit()

    # -- groups ------------------------------------------------------------------------------

    def _save_group(self, group_id: str, result: Any) -> Any:
        session = self.ResultSession()
        with session_cleanup(session):
            stored = result
            if not self._stores_pickles:
                stored = ensure_bytes(self.encode(self.prepare_value(result)))
            session.add(self.taskset_cls(group_id, stored))
            _commit(session)
        return result

    def _restore_group(self, group_id: str) -> Any:
        session = self.ResultSession()
        with session_cleanup(session):
            group = (
                session.query(self.taskset_cls)
                .filter(self.taskset_cls.taskset_id == group_id)
                .first()
            )
            data = group and group.to_dict()
        if not data:
            return None
        stored = data["result"]
        if self._is_payload(stored):
            stored = self._decode_stored_result(stored, load_group)
        elif not (self._may_be_5_7_row(stored) and isinstance(stored, tuple)):
            return data
        if isinstance(stored, (list, tuple)):
            stored = result_from_tuple(stored, self.app)
        return {**data, "result": stored}

    def _delete_group(self, group_id: str) -> None:
        session = self.ResultSession()
        with session_cleanup(session):
            session.query(self.taskset_cls).filter(self.taskset_cls.taskset_id == group_id).delete()
            session.commit()

    def _cleanup(self) -> None:
        if not self.expires:
            return
        tasks, groups = self.task_cls, self.taskset_cls
        lifetime = self.prepare_expires(self.expires)
        is_open_chord = groups.taskset_id.startswith(OPEN_CHORD)
        if self.chord_expires:
            is_open_chord &= groups.date_done >= _seconds_ago(self.chord_expires)
        session = self.ResultSession()
        with session_cleanup(session):
            chords = [name for (name,) in session.query(groups.taskset_id).filter(is_open_chord)]
        needed = list(needed_results(self, chords))
        session = self.ResultSession()
        with session_cleanup(session):
            expired = session.query(tasks).filter(tasks.date_done < self._task_date(lifetime))
            if self._stores_pickles and self._columns_of_5_7(session):  # 5.7's dates are in UTC
                expired = expired.filter(tasks.date_done < _seconds_ago(lifetime))
            for batch in in_batches(needed):
                renewed = expired.filter(tasks.task_id.in_(batch))
                renewed.update({"date_done": self._task_date(0)}, synchronize_session=False)
            expired.delete()
            session.commit()
            expired = session.query(groups).filter(
                groups.date_done < _seconds_ago(lifetime), ~is_open_chord
            )
            expired.delete(synchronize_session=False)
            session.commit()

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Any = None) -> Any:
        given = {"dburi": self.url, "expires": self.expires, "engine_options": self.engine_options}
        return super().__reduce__(args, {**given, **(kwargs or {})})
