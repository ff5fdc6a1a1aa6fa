"""The result of a single task."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Iterator
from importlib import import_module
from typing import TYPE_CHECKING, Any, cast

from vine import promise

from celery import states
from celery._bridge.results import fallback
from celery._bridge.results.retries import waiting
from celery._state import app_or_default
from celery.exceptions import BackendError, TimeoutError
from celery.local import Subscriptable
from celery.utils.time import maybe_iso8601

from .blocking import assert_may_await, assert_will_not_block
from .bulk import asks_engine, forget_ids, read_together, reads_outcomes
from .relatives import Relatives, ResultBase, leaves
from .timeouts import effective_timeout

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq import Chunk
    from taskmq.base.durations import Duration
    from taskmq.frontend.output import OutputReader

__all__ = ("AsyncResult", "forget_together", "result_from_tuple")

NEGLIGIBLE_DELAY = 0.1
"""Seconds of an outage that are not deducted from the caller's timeout."""
IMMEDIATE_WAIT = 0.05
"""Seconds. A caller that waits so soon after publishing will probably do it again, so its next task
is subscribed to before it is published, which saves a round trip."""
MANY_PARENTS, PAUSE_PER_PARENT = 16, 0.003


class AsyncResult(Relatives, Subscriptable):
    """The result of a sent task, identified by its id. Each access queries the backend until the
    task has finished.

    If the backend has no final record, the engine is consulted when reachable: it has the outcomes
    that no worker could write to the backend.
    """

    app: Any = None
    backend: Any = None
    id: Any = None
    _checked_at = -math.inf
    """The monotonic time at which the engine last had no outcome for the task."""
    _has_succeeded = False
    """Whether the task is known to have succeeded, although its result may be unread."""

    TimeoutError = TimeoutError

    def __init__(
        self,
        id: str,
        backend: Any = None,
        task_name: str | None = None,
        app: Celery | None = None,
        parent: Any = None,
    ) -> None:
        if id is None:
            raise ValueError(f"AsyncResult requires valid id, not {type(id)}")
        self.app = app_or_default(app or self.app)
        self.id = id
        self.backend = backend or self.app.backend
        self.parent = parent
        self._task_name = task_name
        self._cache: dict[str, Any] | None = None
        self._ignored = False

    @property
    def ignored(self) -> bool:
        """Whether the task was sent with ``ignore_result``. If so, `get` returns ``None``."""
        return getattr(self, "_ignored", False)

    @ignored.setter
    def ignored(self, value: bool) -> None:
        self._ignored = value

    _on_ready: Any = None

    @property
    def on_ready(self) -> Any:
        """A promise that is fulfilled with this result when it is ready."""
        if self._on_ready is None:
            self._on_ready = promise()
            if self._cache is not None:
                self._on_ready(self)
        return self._on_ready

    @on_ready.setter
    def on_ready(self, promise: Any) -> None:
        self._on_ready = promise

    def then(
        self,
        callback: Callable[..., Any],
        on_error: Callable[..., Any] | None = None,
        weak: bool = False,
    ) -> Any:
        """Call ``callback(result)`` when the result is ready. Records are received only while this
        process waits for some result."""
        self.backend.add_pending_result(self, weak=weak)
        return self.on_ready.then(callback, on_error)

    # -- waiting -----------------------------------------------------------------------------

    def get(
        self,
        timeout: float | None = None,
        propagate: bool = True,
        interval: float = 0.5,
        no_ack: bool = True,
        follow_parents: bool = True,
        callback: Callable[..., Any] | None = None,
        on_message: Callable[..., Any] | None = None,
        on_interval: Callable[[], Any] | None = None,
        disable_sync_subtasks: bool = True,
        EXCEPTION_STATES: frozenset[str] = states.EXCEPTION_STATES,  # noqa: N803  # Celery's name
        PROPAGATE_STATES: frozenset[str] = states.PROPAGATE_STATES,  # noqa: N803  # Celery's name
    ) -> Any:
        """Wait for the task's return value.

        Raises the task's exception unless ``propagate`` is off, `TimeoutError` after ``timeout``
        seconds, and ``RuntimeError`` inside a task (see `allow_join_result`). ``callback(id,
        value)`` gets the value, and ``on_interval()`` is called every ``interval`` seconds while
        waiting.
        """
        if self.ignored:
            return None
        if disable_sync_subtasks:
            assert_will_not_block()
        checks_parents = follow_parents and propagate and self.parent is not None
        timeout = effective_timeout(self, timeout)
        with waiting(self.backend, timeout) as time_left:
            if checks_parents:
                self._maybe_reraise_parent_error()
                on_interval = _chain_callbacks(on_interval, self._parent_check())
            if self._cache is not None or self._has_succeeded:
                return self.maybe_throw(propagate=propagate, callback=callback)
            if time.monotonic() - self._checked_at < IMMEDIATE_WAIT and asks_engine(self.backend):
                self.backend._caller_waits = True
            self.backend.add_pending_result(self)
            try:
                return self.backend.wait_for_pending(
                    self,
                    timeout=_remaining_timeout(timeout, time_left()),
                    interval=interval,
                    on_interval=on_interval,
                    no_ack=no_ack,
                    propagate=propagate,
                    callback=callback,
                    on_message=on_message,
                )
            except Exception as error:
                if checks_parents and (self.on_ready.ready or not error.__cause__):  # not an outage
                    self._maybe_reraise_parent_error()
                raise

    wait = get

    async def aget(
        self,
        timeout: float | None = None,
        propagate: bool = True,
        interval: float = 0.5,
        *,
        follow_parents: bool = True,
        disable_sync_subtasks: bool = True,
    ) -> Any:
        """`get` for coroutines. One thread waits for all of them, and waits out an outage.

        The backend is read at least every ``interval`` seconds. Tasks of the asyncio pool may call
        it. Cancelling it does not revoke the task.
        """
        from celery._bridge.results.watcher import wait_for_results  # loads asyncio

        if self.ignored:
            return None
        if disable_sync_subtasks:
            assert_may_await()
        parents = reversed(list(self._parents())) if follow_parents and propagate else ()
        fail_on = [leaf for each in parents for leaf in leaves(each)]
        await wait_for_results([self], fail_on, effective_timeout(self, timeout), interval)
        return self.maybe_throw(propagate=propagate)

    def _is_engine_check_due(self) -> bool:
        """Whether the engine is to be consulted now."""
        now = time.monotonic()
        if now - self._checked_at < fallback.lookup_interval(self.app):
            return False
        self._checked_at = now
        return True

    def _prefer_backend_record(self, meta: dict[str, Any]) -> dict[str, Any]:
        """Read the backend again, because a worker writes there before it settles the job."""
        return fallback.preferred(self.backend, self.backend.get_task_meta(self.id), meta)

    def _maybe_reraise_parent_error(self) -> None:
        parents = [leaf for each in reversed(list(self._parents())) for leaf in leaves(each)]
        for parent in read_together(parents, in_engine=False):
            if not vars(parent).get("_has_succeeded"):
                parent.maybe_throw()

    def _parent_check(self) -> Callable[[], None]:
        """`_maybe_reraise_parent_error` for each wake-up of a wait. Each member of a group may
        cause a wake-up, so many parents are checked less often."""
        count = sum(1 for each in self._parents() for _ in leaves(each))
        pause = count * PAUSE_PER_PARENT if count >= MANY_PARENTS else 0.0
        due_at = time.monotonic() + pause

        def check() -> None:
            nonlocal due_at
            if time.monotonic() >= due_at:
                self._maybe_reraise_parent_error()
                due_at = time.monotonic() + pause

        return check

    def _parents(self) -> Iterator[Any]:
        parent = self.parent
        while parent is not None:
            yield parent
            parent = parent.parent

    def maybe_throw(
        self, propagate: bool = True, callback: Callable[..., Any] | None = None
    ) -> Any:
        """Return the current result. Raises it if it is an error, unless ``propagate`` is off."""
        meta = self._get_task_meta() if self._cache is None else self._cache
        value = meta["result"]
        if meta["status"] in states.PROPAGATE_STATES and propagate:
            self._raise(value, self._to_remote_traceback(meta.get("traceback")))
        if callback is not None:
            callback(self.id, value)
        return value

    maybe_reraise = maybe_throw

    def throw(self, *args: Any, **kwargs: Any) -> None:
        """Pass an exception to the error handlers of `then`. Without a handler it is raised, unless
        ``propagate`` is false."""
        self.on_ready.throw(*args, **kwargs)

    def _raise(self, exc: Any, traceback: Any = None) -> None:
        """Raise the task's exception."""
        error = exc if isinstance(exc, BaseException) else Exception(exc)
        raise error if traceback is None else error.with_traceback(traceback)

    def _to_remote_traceback(self, text: str | None) -> Any:
        """Rebuild a traceback from text, if ``task_remote_tracebacks`` is on and tblib is
        installed."""
        if not text or not self.app.conf.task_remote_tracebacks:
            return None
        try:
            tblib = import_module("tblib")
        except ImportError:
            return None
        return tblib.Traceback.from_string(text).as_traceback()

    # -- state -------------------------------------------------------------------------------

    def _get_task_meta(self) -> dict[str, Any]:
        if self._cache is not None:
            return self._cache
        meta: dict[str, Any] = self.backend.get_task_meta(self.id)
        is_open = meta.get("status") not in states.READY_STATES
        if is_open and self._has_succeeded:
            self._has_succeeded = False
            raise BackendError(f"task {self.id} succeeded, but its result expired or was forgotten")
        if is_open and asks_engine(self.backend) and self._is_engine_check_due():
            ended = fallback.ended_among(self.app, [self.id]).get(self.id)
            meta = meta if ended is None else self._prefer_backend_record(ended)
        found: dict[str, Any] = self._maybe_set_cache(meta)
        return found

    def _iter_meta(self, **kwargs: Any) -> Iterator[dict[str, Any]]:
        return iter([self._get_task_meta()])

    def _maybe_set_cache(self, meta: Any) -> Any:
        """Cache a record if it is final."""
        if not meta or meta.get("status") not in states.READY_STATES:
            return meta
        cached = self._set_cache(self.backend.meta_from_decoded(meta))
        self.backend.remove_pending_result(self)  # whichever way the outcome arrived
        self.on_ready(self)
        return cached

    def _note_success(self) -> None:
        """Leave the result unread, unless a callback waits for it."""
        self._has_succeeded = True
        if self.id in self.backend._pending_results.concrete:
            self._get_task_meta()

    def _set_cache(self, meta: dict[str, Any]) -> dict[str, Any]:
        children = meta.get("children")
        if children:
            meta["children"] = [result_from_tuple(child, self.app) for child in children]
        self._cache = meta
        return meta

    @property
    def state(self) -> str:
        """``PENDING`` (waiting or unknown), ``STARTED`` (with ``track_started``), ``RETRY``,
        ``SUCCESS``, ``FAILURE`` or ``REVOKED``."""
        if self._cache is None and not self._has_succeeded and reads_outcomes(self.backend):
            state = self.backend._state_without_value(self.id)
            if state == states.SUCCESS:
                self._note_success()
            elif state is not None:
                return str(state)
        if self._cache is None and self._has_succeeded:
            return states.SUCCESS
        return cast("str", self._get_task_meta()["status"])  # None after a bare update_state

    status = state

    @property
    def result(self) -> Any:
        """The task's return value or exception."""
        return self._get_task_meta()["result"]

    info = result

    @property
    def traceback(self) -> str | None:
        """The traceback of a task that failed, as text."""
        found: str | None = self._get_task_meta().get("traceback")
        return found

    def ready(self) -> bool:
        """Whether the task is finished."""
        return self.state in states.READY_STATES

    def successful(self) -> bool:
        """Whether the task succeeded."""
        return self.state == states.SUCCESS

    def failed(self) -> bool:
        """Whether the task failed."""
        return self.state == states.FAILURE

    def exists(self) -> bool:
        """Whether the backend or the engine knows the task."""
        if self._cache is not None or self.backend.task_result_exists(self.id):
            return True
        return asks_engine(self.backend) and fallback.is_known(self.app, self.id)

    @property
    def children(self) -> list[Any] | None:
        """The results of the tasks that it sent; ``None`` while they are unknown."""
        meta = self._get_task_meta()
        found: list[Any] | None = meta.get("children")
        if found is None and meta.get("status") in states.READY_STATES:
            # The outcome came from the engine; the backend may have stored the children since.
            children = None
            if hasattr(type(self.backend), "keep_children"):
                children = self.backend.get_children(self.id)
            elif asks_engine(self.backend):
                children = self.backend.get_task_meta(self.id).get("children")
            if children is not None:
                found = meta["children"] = [
                    result_from_tuple(child, self.app) for child in children
                ]
        return found

    @property
    def task_id(self) -> Any:
        """An alias of ``id``."""
        return self.id

    @task_id.setter
    def task_id(self, id: str) -> None:
        self.id = id

    @property
    def name(self) -> Any:
        """The name of the task."""
        return self._get_task_meta().get("name")

    @property
    def args(self) -> Any:
        return self._get_task_meta().get("args")

    @property
    def kwargs(self) -> Any:
        return self._get_task_meta().get("kwargs")

    @property
    def worker(self) -> Any:
        """The worker that last ran the task."""
        return self._get_task_meta().get("worker")

    @property
    def retries(self) -> Any:
        return self._get_task_meta().get("retries")

    @property
    def queue(self) -> Any:
        return self._get_task_meta().get("queue")

    @property
    def date_done(self) -> Any:
        """When the task finished, as an aware datetime."""
        return maybe_iso8601(self._get_task_meta().get("date_done"))

    @property
    def supports_native_join(self) -> bool:
        return bool(self.backend.supports_native_join)

    # -- actions -----------------------------------------------------------------------------

    def forget(self) -> None:
        """Delete this result and its parents' results."""
        self._drop_cache()
        if self.parent is not None:
            self.parent.forget()
        forget_ids(self.app, self.backend, [self.id])

    def _drop_cache(self) -> None:
        self._cache, self._has_succeeded = None, False
        self.backend.remove_pending_result(self)

    def revoke(
        self,
        connection: Any = None,
        terminate: bool = False,
        signal: Any = None,
        wait: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Revoke the task, so that it does not start. A running task is asked to stop; with
        ``terminate`` its process is killed."""
        self.app.control.revoke(
            self.id,
            connection=connection,
            terminate=terminate,
            signal=signal,
            reply=wait,
            timeout=timeout,
        )

    def signal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        """Send a signal to the task's ``wait_for``. See `taskmq.Result.signal`."""
        from celery._bridge.steps.sending import signal_task  # most programs send none

        signal_task(self.app, self.id, name, value, key, wait, connection)

    async def asignal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        """`signal` for coroutines."""
        from celery._bridge.steps.sending import submit_in_thread

        await submit_in_thread(self.signal, name, value, key=key, wait=wait, connection=connection)

    def output(
        self, *, after: str | None = None, timeout: Duration | None = None
    ) -> Generator[Chunk, None, None]:
        """The chunks that the task emits, and then the error of `get`, if any. See
        `taskmq.Result.output`."""
        return self._output_reader(after, timeout, self._raise_error).chunks()

    def aoutput(
        self, *, after: str | None = None, timeout: Duration | None = None
    ) -> AsyncGenerator[Chunk, None]:
        """`output` for ``async for``."""
        return self._output_reader(after, timeout, self._raise_error).achunks()

    def _output_reader(
        self, after: str | None, timeout: Duration | None, get: Callable[[], object]
    ) -> OutputReader:
        from celery._bridge.results.output import task_reader  # most programs read none

        return task_reader(self.app, self.id, get, after, timeout)

    def _raise_error(self) -> None:
        self.get(disable_sync_subtasks=False)

    def revoke_by_stamped_headers(
        self,
        headers: Any,
        connection: Any = None,
        terminate: bool = False,
        signal: Any = None,
        wait: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Revoke every task that carries one of these stamps."""
        self.app.control.revoke_by_stamped_headers(
            headers,
            connection=connection,
            terminate=terminate,
            signal=signal,
            reply=wait,
            timeout=timeout,
        )

    def __del__(self) -> None:
        """Cancel this object's subscription."""
        if self.backend is not None and not sys.is_finalizing():
            self.backend.remove_pending_result(self)

    # -- comparison and serialization --------------------------------------------------------

    def as_tuple(self) -> tuple[Any, Any]:
        """A serializable form; see `result_from_tuple`."""
        parent = self.parent
        return (self.id, parent and parent.as_tuple()), None

    def as_list(self) -> list[str]:
        """The ids of this result and its parents."""
        found, node = [self.id], self.parent
        while node is not None:
            found.append(node.id)
            node = node.parent
        return found

    def __eq__(self, other: object) -> bool:
        if isinstance(other, AsyncResult):
            return bool(other.id == self.id)
        if isinstance(other, str):
            return bool(other == self.id)
        return NotImplemented

    def __hash__(self) -> int:
        return hash(self.id)

    def __str__(self) -> str:
        return str(self.id)

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.id}>"

    def __copy__(self) -> AsyncResult:
        return type(self)(self.id, self.backend, self._task_name, self.app, self.parent)

    def __reduce__(self) -> tuple[Any, ...]:
        return AsyncResult, (self.id, None, self._task_name, None, self.parent)

    def __reduce_args__(self) -> tuple[Any, ...]:
        """The constructor arguments for a copy, which uses the current app."""
        return self.id, self.backend, self._task_name, None, self.parent


_FORGET = AsyncResult.forget


def forget_together(results: Iterable[Any]) -> None:
    """Call ``forget`` of each result, in batches where it is not overridden. A parent that several
    have in common is forgotten once."""
    members: dict[tuple[Any, Any], list[str]] = {}
    parents: dict[int, Any] = {}
    for each in results:
        if getattr(each.forget, "__func__", None) is not _FORGET:
            each.forget()
            continue
        each._drop_cache()
        members.setdefault((each.app, each.backend), []).append(each.id)
        if each.parent is not None:
            parents[id(each.parent)] = each.parent
    if parents:
        forget_together(parents.values())
    for (app, backend), task_ids in members.items():
        forget_ids(app, backend, task_ids)


def result_from_tuple(r: Any, app: Celery | None = None) -> Any:
    """Rebuild a result from ``as_tuple``. A result object is returned unchanged."""
    if isinstance(r, ResultBase):
        return r
    app = app_or_default(app)
    head, members = r
    id, parent = head if isinstance(head, (list, tuple)) else (head, None)
    parent_result = result_from_tuple(parent, app) if parent else None
    if members is not None and isinstance(head, (list, tuple)):
        results = [result_from_tuple(each, app) for each in members]
        return app.GroupResult(id, results, parent=parent_result)
    return app.AsyncResult(id, parent=parent_result)


def _remaining_timeout(timeout: float | None, left: float | None) -> float | None:
    """The caller's timeout, unless an outage has used a noticeable part of it."""
    if timeout is None or left is None or timeout - left < NEGLIGIBLE_DELAY:
        return timeout
    return max(left, sys.float_info.epsilon)  # 0 can mean no limit


def _chain_callbacks(
    first: Callable[[], Any] | None, second: Callable[[], Any]
) -> Callable[[], None]:
    def call() -> None:
        if first is not None:
            first()
        second()

    return call


def _unpickle_result(id: str, task_name: str | None, parent: Any) -> AsyncResult:
    """Pickles of taskmq 0.4.0 and earlier name this function."""
    return AsyncResult(id, task_name=task_name, parent=parent)
