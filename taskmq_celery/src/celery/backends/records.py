"""Build, write and read the records of tasks and groups, with retries."""

from __future__ import annotations

import sys
import traceback as tracebacks
from collections.abc import Callable
from datetime import timezone
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any

from billiard.einfo import ExceptionInfo
from kombu.serialization import dumps, loads
from kombu.utils.encoding import ensure_bytes

from celery import states
from celery._bridge.execution.context import Context
from celery._state import get_current_task
from celery.exceptions import BackendGetMetaError, BackendStoreError, TaskRevokedError
from celery.result import ResultBase
from celery.utils.log import get_logger
from celery.utils.time import get_exponential_backoff_interval
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.execution.request_state import FROM_MESSAGE

from .django_connections import reconnecting
from .encoding import compress_payload, decompress_payload, exception_as_data, exception_from_data

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Records",)

logger = get_logger("celery.backends.base")


def _is_request_ignore_result(request: Any) -> bool:
    return bool(getattr(request, "ignore_result", False))


def _with_canvas(request: Any) -> Any:
    """The request with its chord, chain and errbacks. The requests that celery-batches passes to a
    task lack these attributes, and have them only in ``request_dict``."""
    fields = getattr(request, "request_dict", None)
    if not isinstance(fields, dict) or hasattr(request, "errbacks"):
        return request
    chord = fields.get("chord") if fields.get(FROM_MESSAGE) else None  # or the engine joins it
    return Context(fields, id=request.id, chord=chord)


class Records:
    """Writes and reads records. A subclass stores them: ``_store_result``, ``_get_task_meta_for``,
    ``_forget``, ``_save_group``, ``_restore_group``, ``_delete_group``.

    A ``SUCCESS`` record is final and is never overwritten. All serializing goes through
    ``encode`` and ``decode``, so subclasses can override those two.
    """

    READY_STATES = states.READY_STATES
    UNREADY_STATES = states.UNREADY_STATES
    EXCEPTION_STATES = states.EXCEPTION_STATES

    app: Celery
    serializer: str
    content_type: Any
    content_encoding: Any
    compression: str | None
    accept: Any
    always_retry: bool
    max_retries: float
    base_sleep_between_retries_ms: int
    max_sleep_between_retries_ms: int
    _cache: Any
    _ensure_not_eager: Callable[[], None]
    _call_task_errbacks: Callable[..., None]
    _fail_chain: Callable[..., None]
    _count_part: Callable[..., Any]

    # -- serializing -------------------------------------------------------------------------

    def _encode(self, data: Any) -> Any:
        return dumps(data, serializer=self.serializer)

    def encode(self, data: Any) -> Any:
        """Serialize data to a text or bytes payload."""
        payload = self._encode(data)[2]
        return compress_payload(payload, self.compression) if self.compression else payload

    def decode(self, payload: Any) -> Any:
        """Deserialize a payload. Raises if its serializer is not accepted."""
        if payload is None:
            return payload
        return loads(
            decompress_payload(payload) or str(payload),
            content_type=self.content_type,
            content_encoding=self.content_encoding,
            accept=self.accept,
        )

    def encode_result(self, result: Any, state: str | None) -> Any:
        """The stored form of a return value or an exception."""
        if state in self.EXCEPTION_STATES and isinstance(result, BaseException):
            return self.prepare_exception(result)
        return self.prepare_value(result)

    def prepare_value(self, result: Any) -> Any:
        """The stored form of a value. Result objects become tuples."""
        if self.serializer != "pickle" and isinstance(result, ResultBase):
            return result.as_tuple()  # type: ignore[attr-defined]  # every subclass has it
        return result

    def prepare_exception(self, exc: BaseException, serializer: str | None = None) -> Any:
        """The stored form of an exception."""
        return exception_as_data(exc, serializer or self.serializer, self.encode)

    def exception_to_python(self, exc: Any) -> Any:
        """Rebuild a stored exception. Raises `SecurityError`, without calling anything, if it does
        not name an exception class."""
        return exception_from_data(exc, self.serializer, "celery.backends.base")

    def meta_from_decoded(self, meta: dict[str, Any]) -> dict[str, Any]:
        """Rebuild the exception in a decoded record."""
        if meta["status"] in self.EXCEPTION_STATES:
            meta["result"] = self.exception_to_python(meta["result"])
        return meta

    def decode_result(self, payload: Any) -> dict[str, Any]:
        """Decode a payload into a record."""
        return self.meta_from_decoded(self.decode(payload))

    # -- writing -----------------------------------------------------------------------------

    def mark_as_started(self, task_id: str, **meta: Any) -> Any:
        """Record that the task has started."""
        return self.store_result(task_id, meta, states.STARTED)

    def mark_as_done(
        self,
        task_id: str,
        result: Any,
        request: Any = None,
        store_result: bool = True,
        state: str = states.SUCCESS,
    ) -> None:
        """Record that the task returned ``result``."""
        if store_result and not _is_request_ignore_result(request):
            self.store_result(task_id, result, state, request=request)
        request = _with_canvas(request)
        if request and request.chord:
            self._count_part(request, state, result)

    def mark_as_failure(
        self,
        task_id: str,
        exc: BaseException,
        traceback: Any = None,
        request: Any = None,
        store_result: bool = True,
        call_errbacks: bool = True,
        state: str = states.FAILURE,
    ) -> None:
        """Record that the task raised ``exc``, and fail the tasks that depend on it."""
        if store_result:
            self.store_result(task_id, exc, state, traceback=traceback, request=request)
        if not request:
            return
        request = _with_canvas(request)
        if request.chord:
            self._count_part(request, state, exc)
        if isinstance(request.chain, (list, tuple)):
            self._fail_chain(request.chain, exc, traceback, store_result, state)
        if call_errbacks and request.errbacks:
            self._call_task_errbacks(request, exc, traceback)

    def mark_as_revoked(
        self,
        task_id: str,
        reason: str = "",
        request: Any = None,
        store_result: bool = True,
        state: str = states.REVOKED,
    ) -> None:
        """Record that the task was revoked."""
        exc = TaskRevokedError(reason)
        if store_result:
            self.store_result(task_id, exc, state, traceback=None, request=request)
        request = _with_canvas(request)
        if request and request.chord:
            self._count_part(request, state, exc)

    def mark_as_retry(
        self,
        task_id: str,
        exc: BaseException,
        traceback: Any = None,
        request: Any = None,
        store_result: bool = True,
        state: str = states.RETRY,
    ) -> Any:
        """Record that the task will be retried."""
        if not store_result:
            return None
        return self.store_result(task_id, exc, state, traceback=traceback, request=request)

    def fail_from_current_stack(self, task_id: str, exc: Any = None) -> ExceptionInfo:
        """Record a failure with ``exc``, or with the exception being handled."""
        kind, handled, trace = sys.exc_info()
        try:
            failure: Any = handled if exc is None else exc
            einfo = ExceptionInfo((kind, failure, trace))
            self.mark_as_failure(task_id, failure, einfo.traceback)
            return einfo
        finally:
            if trace is not None:
                tracebacks.clear_frames(trace)
            del trace

    def store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        """Write a task's record. Raises `BackendStoreError` when the retries run out."""
        result = self.encode_result(result, state)
        error = partial(
            BackendStoreError, "failed to store result on the backend", task_id=task_id, state=state
        )
        write = partial(
            self._store_result, task_id, result, state, traceback, request=request, **kwargs
        )
        stored = self._with_retries(write, error)
        return result if stored is None else stored

    def _store_result(
        self,
        task_id: str,
        result: Any,
        state: str | None,
        traceback: Any = None,
        request: Any = None,
        **kwargs: Any,
    ) -> Any:
        raise NotImplementedError("backend does not implement store_result.")

    @cached_property
    def _stores_utc_dates(self) -> bool:
        return follows_5_6(self.app.conf, Choice.UTC_DATES)

    def _get_result_meta(
        self,
        result: Any,
        state: str | None,
        traceback: Any,
        request: Any,
        format_date: bool = True,
        encode: bool = False,
    ) -> dict[str, Any]:
        """Build a record. With ``encode``, the task's arguments are serialized."""
        done: Any = None
        if state in self.READY_STATES:
            done = self.app.now()
            if self._stores_utc_dates:
                is_naive = follows_5_6(self.app.conf, Choice.NAIVE_DATES)
                done = done.astimezone(timezone.utc).replace(
                    tzinfo=None if is_naive else timezone.utc
                )
            done = done.isoformat() if format_date else done
        meta = {
            "status": state,
            "result": result,
            "traceback": traceback,
            "children": self.current_task_children(request),
            "date_done": done,
        }
        if request and getattr(request, "group", None):
            meta["group_id"] = request.group
        if request and getattr(request, "parent_id", None):
            meta["parent_id"] = request.parent_id
        if request and self.app.conf.get("result_extended", False):
            meta.update(self._extended_meta(request, encode))
        return meta

    def _extended_meta(self, request: Any, encode: bool) -> dict[str, Any]:
        args, kwargs = getattr(request, "args", None), getattr(request, "kwargs", None)
        if encode:
            args, kwargs = ensure_bytes(self.encode(args)), ensure_bytes(self.encode(kwargs))
        info = getattr(request, "delivery_info", None)
        meta = {
            "name": getattr(request, "task", None),
            "args": args,
            "kwargs": kwargs,
            "worker": getattr(request, "hostname", None),
            "retries": getattr(request, "retries", None),
            "queue": info.get("routing_key") if info else None,
        }
        stamps, declared = (getattr(request, each, None) for each in ("stamps", "stamped_headers"))
        if stamps and declared:
            meta["stamped_headers"] = declared
            meta.update({name: stamps[name] for name in declared if name in stamps})
        return meta

    def current_task_children(self, request: Any = None) -> list[Any] | None:
        """The results of the tasks that this task has sent, as tuples; ``None`` outside a task."""
        request = request or getattr(get_current_task(), "request", None)
        if not request:
            return None
        return [child.as_tuple() for child in getattr(request, "children", None) or []]

    # -- retries -----------------------------------------------------------------------------

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        """Whether an operation that raised ``exc`` may be retried; for subclasses."""
        return False

    def on_backend_retryable_error(self, exc: BaseException) -> None:
        """Called before each retry; for subclasses."""

    def _sleep(self, amount: float) -> None:
        raise NotImplementedError

    def _with_retries(self, call: Callable[[], Any], failed: Callable[[], Exception]) -> Any:
        """Return ``call()``, with retries if ``result_backend_always_retry`` is set."""
        retries = 0
        while True:
            try:
                return reconnecting(call)
            except Exception as exc:
                if not self.always_retry or not self.exception_safe_to_retry(exc):
                    raise
                if retries >= self.max_retries:
                    raise failed() from exc
                retries += 1
                self._before_retry(exc, retries)

    def _before_retry(self, exc: Exception, retries: int) -> None:
        try:
            self.on_backend_retryable_error(exc)
        except Exception:
            logger.exception("on_backend_retryable_error of %s failed", type(self).__name__)
        pause = get_exponential_backoff_interval(
            self.base_sleep_between_retries_ms, retries, self.max_sleep_between_retries_ms, True
        )
        self._sleep(pause / 1000)

    # -- reading -----------------------------------------------------------------------------

    def _read_once(self, task_id: str) -> dict[str, Any]:
        """A task's record, without ``result_backend_always_retry``, which may never give up."""
        return dict(reconnecting(lambda: self._get_task_meta_for(task_id)))

    def get_task_meta(self, task_id: str, cache: bool = True) -> dict[str, Any]:
        """The record of a task: status, result, traceback and so on.

        Raises `BackendGetMetaError` when the retries run out.
        """
        self._ensure_not_eager()
        if cache and task_id in self._cache:
            cached: dict[str, Any] = self._cache[task_id]
            return cached
        error = partial(BackendGetMetaError, "failed to get meta", task_id=task_id)
        meta: dict[str, Any] = self._with_retries(partial(self._get_task_meta_for, task_id), error)
        if cache and meta.get("status") == states.SUCCESS:
            self._cache[task_id] = meta
        return meta

    def _get_task_meta_for(self, task_id: str) -> dict[str, Any]:
        raise NotImplementedError("backend does not implement get_task_meta.")

    def get_state(self, task_id: str) -> Any:
        """A task's state; ``PENDING`` if the task is unknown."""
        return self.get_task_meta(task_id)["status"]

    get_status = get_state

    def get_result(self, task_id: str) -> Any:
        """A task's return value or exception."""
        return self.get_task_meta(task_id).get("result")

    def get_traceback(self, task_id: str) -> Any:
        """The traceback of a task that failed, as text."""
        return self.get_task_meta(task_id).get("traceback")

    def get_children(self, task_id: str) -> Any:
        """The stored results of the tasks that a task has sent."""
        return self.get_task_meta(task_id).get("children")

    def task_result_exists(self, task_id: str) -> bool:
        """Whether there is a record of the task."""
        meta: dict[str, Any] = reconnecting(partial(self._get_task_meta_for, task_id))
        return bool(meta["status"] != states.PENDING)

    def is_cached(self, task_id: str) -> bool:
        """Whether the record of a task is in the cache."""
        return task_id in self._cache

    def reload_task_result(self, task_id: str) -> None:
        """Read a record again, bypassing the cache."""
        self._cache[task_id] = self.get_task_meta(task_id, cache=False)

    def reload_group_result(self, group_id: str) -> None:
        """Read a group again, bypassing the cache."""
        self._cache[group_id] = self.get_group_meta(group_id, cache=False)

    def forget(self, task_id: str) -> None:
        """Delete the record of a task."""
        self._cache.pop(task_id, None)
        reconnecting(partial(self._forget, task_id))

    def _forget(self, task_id: str) -> Any:
        raise NotImplementedError("backend does not implement forget.")

    # -- groups ------------------------------------------------------------------------------

    def get_group_meta(self, group_id: str, cache: bool = True) -> Any:
        """A saved group's record, or ``None``."""
        self._ensure_not_eager()
        if cache and group_id in self._cache:
            return self._cache[group_id]
        meta = reconnecting(partial(self._restore_group, group_id))
        if cache and meta is not None:
            self._cache[group_id] = meta
        return meta

    def restore_group(self, group_id: str, cache: bool = True) -> Any:
        """A saved group, or ``None``."""
        meta = self.get_group_meta(group_id, cache=cache)
        return meta["result"] if meta else None

    def save_group(self, group_id: str, result: Any) -> Any:
        """Save a group, for `restore_group`."""
        return reconnecting(partial(self._save_group, group_id, result))

    def delete_group(self, group_id: str) -> Any:
        """Delete a saved group."""
        self._cache.pop(group_id, None)
        return reconnecting(partial(self._delete_group, group_id))

    def _save_group(self, group_id: str, result: Any) -> Any:
        raise NotImplementedError("backend does not implement save_group.")

    def _restore_group(self, group_id: str) -> Any:
        raise NotImplementedError("backend does not implement restore_group.")

    def _delete_group(self, group_id: str) -> Any:
        raise NotImplementedError("backend does not implement delete_group.")
