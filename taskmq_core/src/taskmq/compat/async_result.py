"""Celery's ``AsyncResult`` and ``EagerResult``, as views of native jobs."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from taskmq import App, Result
from taskmq.base.first_use import cached_property
from taskmq.errors import ConfigError, MessageError
from taskmq.frontend.tasks import ChainResult
from taskmq.frontend.workflows import GroupResult
from taskmq.jobs.envelope import load

from . import all_apps
from .control import request_signal
from .results import CeleryGroupResult, CeleryResult, tracks_started
from .states import FAILURE, PROPAGATE_STATES, READY_STATES, REVOKED, SUCCESS
from .task_ids import delete_finished
from .usage_warnings import warn_of_form

__all__ = ["AsyncResult", "EagerResult", "as_stored", "celery_result", "view_of"]


def celery_result(handle: Any, *, track_started: bool = False) -> Any:
    """A `CeleryResult` or `CeleryGroupResult` for a handle, or an `AsyncResult` for that of a
    converted app's job. Any other object, such as a mock, is returned unchanged. ``track_started``
    is Celery's ``task_track_started``.

    >>> celery_result(app.result(job_id)).state
    'PENDING'
    """
    if isinstance(handle, GroupResult):
        return CeleryGroupResult(handle)
    if isinstance(handle, Result):
        if not all_apps.is_converted(handle.app):
            return CeleryResult(handle, track_started=track_started)
        handle = view_of(handle)
    if track_started and isinstance(handle, AsyncResult):
        handle._track_started = True
    return handle


def as_stored(result: object) -> list[Any] | None:
    """What Celery stores for a task that returns a result: its id, and those of its members."""
    if isinstance(result, CeleryGroupResult):
        return [[result.id, None], [as_stored(each) for each in result]]
    return [[result.id, None], None] if isinstance(result, CeleryResult) else None


def view_of(handle: Result[Any]) -> AsyncResult:
    """The view of a handle. A job that eager mode has finished gets an `EagerResult`."""
    view = AsyncResult(handle.id, app=handle.app)
    view._handle = handle
    if handle.app._runtime.is_eager and handle.ready():
        view = EagerResult(handle.id, view.result, view.state, view.traceback, app=handle.app)
        view._handle = handle
    return view


def _from_record(field: str) -> Any:
    def read(view: AsyncResult) -> object:
        record = view._handle.record
        return getattr(record, field) or None if record else None

    return property(read)


class AsyncResult(CeleryResult):
    """The job with this id, under Celery's names. Without ``app``, it belongs to the app that is
    current when it is first read.

    >>> AsyncResult(job_id).state
    'PENDING'
    """

    id: str = ""
    _rebuilds_reported_errors = True

    def __init__(
        self,
        id: str | None = None,
        backend: None = None,
        task_name: str | None = None,
        app: App | None = None,
        *,
        task_id: str | None = None,
    ) -> None:
        given = task_id if id is None else id
        if given is None:
            raise ValueError("AsyncResult needs the id of a job, got None")
        if backend is not None:
            raise ConfigError("AsyncResult reads the app's store: pass app=, not backend=")
        self.id, self._app = given, app
        warn_of_form("AsyncResult")

    @property
    def app(self) -> App:
        return all_apps.current() if self._app is None else self._app

    @app.setter
    def app(self, app: App) -> None:
        self._app = app

    @cached_property
    def _handle(self) -> Result[Any]:  # type: ignore[override]  # It is found on first use.
        return self.app.result(str(self))

    @cached_property
    def _track_started(self) -> bool:  # type: ignore[override]  # as above
        return tracks_started(self._handle.app)

    @property
    def native(self) -> Result[Any]:
        """The job's native handle."""
        return self._handle

    name = _from_record("task")
    queue = _from_record("queue")
    worker = _from_record("worker")

    @property
    def retries(self) -> int | None:
        record = self._handle.record
        return None if record is None else record.attempt - 1

    @property
    def args(self) -> list[Any] | None:
        return self._arguments()[0]

    @property
    def kwargs(self) -> dict[str, Any] | None:
        return self._arguments()[1]

    def _arguments(self) -> tuple[list[Any], dict[str, Any]] | tuple[None, None]:
        if (record := self._handle.record) is not None:
            with suppress(MessageError):  # The store may not keep them.
                return self._handle.app.arguments_of(load(record.envelope))
        return None, None

    @property
    def parent(self) -> None:
        """Raises `ConfigError` for the result of a chain, whose earlier steps are not listed."""
        if isinstance(self._handle, ChainResult):
            raise ConfigError("a chain's result has no parent: return the ids that you need")

    @property
    def children(self) -> list[AsyncResult]:
        raise ConfigError(
            "AsyncResult.children is not supported: let the task return the ids of its jobs"
        )

    def ready(self) -> bool:
        return self.state in READY_STATES

    def successful(self) -> bool:
        return self.state == SUCCESS

    def failed(self) -> bool:
        return self.state == FAILURE

    def get(
        self,
        timeout: float | None = None,
        propagate: bool = True,
        interval: float = 0.5,
        no_ack: bool = True,
        follow_parents: bool = True,
        callback: Callable[[str, Any], object] | None = None,
        on_message: object = None,
        on_interval: object = None,
        disable_sync_subtasks: bool = False,
    ) -> Any:
        """As `CeleryResult.get`. Raises `ConfigError` for ``on_message`` and ``on_interval``."""
        if on_message or on_interval:
            option = "on_message" if on_message else "on_interval"
            raise ConfigError(f"get({option}=...) is not supported: read state and info in a loop")
        value = self._value(timeout, propagate, interval)
        if callback is not None:
            callback(self.id, value)
        return value

    wait = get

    def _value(self, timeout: float | None, propagate: bool, interval: float) -> Any:
        return super().get(timeout, propagate, interval)

    def maybe_throw(self, propagate: bool = True) -> Any:
        """Like `get`, but it does not wait."""
        return self.get(propagate=propagate) if self.ready() else self.result

    def forget(self) -> None:
        """Delete the finished job, also if it is a dead letter."""
        delete_finished(self._handle)

    def revoke(
        self,
        connection: object = None,
        terminate: bool = False,
        signal: object = None,
        wait: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Raises `ConfigError` for a ``signal`` other than SIGTERM, SIGKILL and SIGUSR1."""
        if terminate:
            request_signal(self.app, [str(self)], signal)
        self._handle.revoke(terminate=bool(terminate))

    def _awaited_ids(self) -> tuple[str, ...]:
        """For the option ``after``."""
        return (str(self),)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, AsyncResult | str):
            return str(self) == str(other)
        return NotImplemented

    def __hash__(self) -> int:
        return hash(str(self))

    def __str__(self) -> str:
        return str(self.id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.id}>"

    def __getstate__(self) -> dict[str, Any]:
        """A copy belongs to the current app of the process that reads it."""
        return {k: v for k, v in vars(self).items() if k != "_handle"} | {"_app": None}


class EagerResult(AsyncResult):
    """The outcome of a call that has run in this process."""

    state: str = ""
    result: Any = None
    traceback: str | None = None

    def __init__(
        self,
        id: str,
        ret_value: Any,
        state: str,
        traceback: str | None = None,
        *,
        app: App | None = None,
    ) -> None:
        self.id, self._app = id, app
        self.state, self.result, self.traceback = state, ret_value, traceback

    @property
    def status(self) -> str:
        return self.state

    @property
    def info(self) -> Any:
        return self.result

    def _value(self, timeout: float | None, propagate: bool, interval: float) -> Any:
        if propagate and self.state in PROPAGATE_STATES:
            raise self.result if isinstance(self.result, BaseException) else Exception(self.result)
        return self.result

    def forget(self) -> None:
        """The outcome is kept in this object."""

    def revoke(self, *args: object, **kwargs: object) -> None:
        self.state = REVOKED
