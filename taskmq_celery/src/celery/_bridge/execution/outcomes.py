"""Write the outcome of a task to the result backend, which also advances a message's chord.

Celery stores a result before it calls ``on_success`` and sends ``task_success``. If the task has no
hook or receiver after that point, `batch_result` can defer the write to the worker's next batch.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from operator import attrgetter
from traceback import format_exception, walk_stack
from types import MethodType, TracebackType
from typing import TYPE_CHECKING, Any

from billiard.einfo import ExceptionInfo
from kombu.exceptions import EncodeError
from kombu.utils.encoding import ensure_bytes

from celery import signals
from celery._bridge.publishing.hooks import has_successor_hook
from celery._bridge.publishing.route import in_steps
from celery.exceptions import Reject
from celery.states import SUCCESS
from celery.utils.log import get_logger
from taskmq_celery.execution.request_state import EXITS, JOB, PENDING_RETRY, SUCCESSORS
from taskmq_celery.execution.result_encoding import BackendRecord, ResultSlot, encode_result_meta
from taskmq_celery.execution.shutdown_deadline import call_bounded
from taskmq_celery.wire.mode import broker_of

from .context import Context, is_from_message
from .next_attempts import envelope_for
from .outages import requeue_on_outage
from .retry_events import announce_retried, announce_sent, send_retry

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "batch_result",
    "continue_canvas",
    "deferring_exit",
    "exception_info",
    "has_result_observers",
    "is_reported",
    "is_result_ignored",
    "note_written",
    "publish_retry",
    "record",
    "record_failure",
    "record_retry",
    "record_success",
    "send_failure",
    "stores_errors",
)

TRACER_MODULE = "celery._bridge.execution.tracer"

logger = get_logger("celery.app.trace")

MAX_BATCHED_BYTES = 64 * 1024
"""The largest record that is batched, in bytes. A larger one gains nothing from it."""
_write_path = attrgetter(
    "mark_as_done",
    "store_result",
    "_store_result",
    "_set_with_state",
    "set",
    "_set",
    "encode",
    "encode_result",
)
REDIS_BACKEND = "celery.backends.redis"
OWN_MODULES = "celery.backends."
HARMLESS_RECEIVERS = (
    "celery.fixups.django",
    "opentelemetry.instrumentation.celery",
    "celery._bridge.tracing",
)
"""Modules whose receivers never read a stored result."""


def is_reported(backend: Any, request: Any) -> bool:
    """Whether the worker writes to the backend. If not, the engine's record is the result."""
    if getattr(backend, "written_by_worker", False):
        return True
    return hasattr(backend, "needs_outcome") and bool(backend.needs_outcome(request))


def continue_canvas(request: Any, publish: Callable[[], Any]) -> Any:
    """Publish the successors of a task. Raises `Reject` if its message has to be requeued."""
    is_only_copy = is_from_message(request) or in_steps()
    return requeue_on_outage(request, publish) if is_only_copy else publish()


def is_result_ignored(task: Any, request: Any) -> bool:
    """The message's ``ignore_result`` if it has one, or else the task's."""
    in_message = None if request is None else vars(request).get("ignore_result")
    return bool(task.ignore_result if in_message is None else in_message)


def stores_errors(task: Any, request: Any, *, eager: bool = False) -> bool:
    """Whether the states RETRY and FAILURE are written to the backend."""
    if is_result_ignored(task, request):
        return bool(task.store_errors_even_if_ignored)
    return not eager or bool(task.store_eager_result)


def publish_retry(task: Any, request: Any, retry: Any) -> None:
    """Build a retry in the task's context. If it is a message of its own and a publish hook applies
    to it, publish it now. Any other takes effect when the attempt ends."""
    app, ctx = task.app, vars(request).get(JOB)
    is_hooked = has_successor_hook(app, [{"task": task.name}])
    announce_sent(task, request, retry)
    if ctx is not None:
        retry.next_attempt = envelope_for(app, ctx, request, retry, is_hooked=is_hooked)
    if retry.next_attempt or retry.is_published or not (is_hooked and is_from_message(request)):
        return
    # Once the message is out, a write of RETRY could replace the next attempt's outcome.
    store = stores_errors(task, request)
    traceback = _traceback_text(retry)
    record_retry(task.backend, request, retry, traceback, store=store)
    announce_retried(task, request.hostname, retry, lambda: traceback)
    requeue_on_outage(request, partial(send_retry, retry))
    retry.is_published = True


def _traceback_text(retry: Any) -> str:
    """The traceback of a `Retry` that has not been raised yet, from the tracer to the caller."""
    trace = None
    for frame, line in walk_stack(sys._getframe(2)):
        trace = TracebackType(trace, frame, frame.f_lasti, line)
        if frame.f_globals.get("__name__") == TRACER_MODULE:
            break
    retry.__context__ = sys.exc_info()[1]
    return "".join(format_exception(type(retry), retry, trace))


def record_retry(backend: Any, request: Any, retry: Any, traceback: str, *, store: bool) -> None:
    """Store the state RETRY, unless the next attempt has been published already."""
    if is_reported(backend, request) and not getattr(retry, "is_published", False):
        arguments = request.id, retry.exc, traceback
        record(backend, "mark_as_retry", *arguments, request=request, store_result=store)


def record(backend: Any, method: str, task_id: str, *args: Any, **kwargs: Any) -> bool:
    """Write to the backend where a failure loses no work: it is logged, and false is returned."""
    try:
        call_bounded(partial(getattr(backend, method), task_id, *args, **kwargs))
    except EncodeError:
        raise
    except Exception:
        logger.exception("Task %s: the result backend failed in %s", task_id, method)
        return False
    return True


def record_success(backend: Any, request: Any, task_id: str, value: Any, *, store: bool) -> bool:
    """Return whether the backend was written. Raises `Reject` if the message has to be requeued;
    any other error fails the task."""
    backend_request = _for_backend(backend, request)
    if _is_read_by_chord(backend, request):
        backend_request, store = Context(vars(backend_request), ignore_result=False), True
    write = partial(backend.mark_as_done, task_id, value, backend_request, store)
    if _is_only_record(backend, request):
        return _write_with_retries(request, write, can_stall=bool(request.chord))
    return record(backend, "mark_as_done", *write.args)


def record_failure(
    backend: Any, request: Any, exc: BaseException, traceback: Any, *, store: bool
) -> None:
    """Fail a task and the steps after it. Raises `Reject` if its message has to be requeued."""
    args = request.id, exc, traceback
    options = {
        "request": _for_backend(backend, request),
        "store_result": store or _is_read_by_chord(backend, request),
        "call_errbacks": False,
    }
    if not _is_only_record(backend, request):
        record(backend, "mark_as_failure", *args, **options)
        return
    try:
        write = partial(backend.mark_as_failure, *args, **options)
        _write_with_retries(request, write, can_stall=bool(request.chord or request.chain))
    except Reject:
        raise
    except Exception:
        logger.exception("Task %s: the result backend failed in mark_as_failure", request.id)


def exception_info(exc: BaseException) -> Any:
    """An ``ExceptionInfo`` for an exception that nothing has raised."""
    try:
        raise exc
    except Exception:
        return ExceptionInfo()


@contextmanager
def deferring_exit(request: Any) -> Iterator[None]:
    """Around a hook that runs after the outcome is decided. If it raises ``SystemExit``, the
    outcome stands, and the worker acts on the exception when the task is over."""
    try:
        yield
    except SystemExit as error:
        exits = getattr(request, EXITS, None)
        if not isinstance(exits, list):  # not run by a worker
            raise
        exits.append(error)


def send_failure(task: Any, request: Any, exc: BaseException, einfo: Any = None) -> None:
    """Send ``task_failure`` for a failure that is not an error of the task's body."""
    einfo = einfo or exception_info(exc)
    call = {"task_id": request.id, "args": request.args, "kwargs": request.kwargs}
    signals.task_failure.send(task, exception=exc, traceback=exc.__traceback__, einfo=einfo, **call)


def _write_with_retries(request: Any, write: Callable[[], Any], *, can_stall: bool) -> bool:
    """Write with retries. If they run out, requeue the task only when a canvas would stall: a lost
    result alone does not justify running it again."""
    try:
        call_bounded(partial(requeue_on_outage, request, write))
    except Reject:
        if can_stall:
            raise
        logger.exception("Task %s: the result backend is unavailable; no result stored", request.id)
        return False
    return True


def _is_only_record(backend: Any, request: Any) -> bool:
    """Whether a failed write would lose a result or stall a canvas."""
    if not is_from_message(request):
        return False
    return bool(request.chord or request.chain) or _has_no_store(backend.app)


def _has_no_store(app: Celery) -> bool:
    built = app._engine
    return not (built.mode if built else broker_of(app.conf)).records_every_job


def _is_read_by_chord(backend: Any, request: Any) -> bool:
    """Whether a chord needs the stored result, whatever ``ignore_result`` says."""
    return bool(request.chord) and is_from_message(request) and not backend.stores_chord_parts


def _for_backend(backend: Any, request: Any) -> Any:
    changes: dict[str, Any] = {}
    if request.chord is not None and not (request.is_eager or is_from_message(request)):
        changes["chord"] = None  # the engine joins a native chord
    if SUCCESSORS in vars(request):
        changes["chain"] = None  # the engine skips the steps after a failure
    if not getattr(backend, "written_by_worker", False):
        changes["_is_settling"] = True
    return Context(vars(request), **changes) if changes else request


def has_result_observers(task: Any) -> bool:
    """Whether a signal receiver may expect the task's result to be stored when it is called."""
    return any(
        getattr(receiver, "__module__", None) not in HARMLESS_RECEIVERS
        for signal in (signals.task_success, signals.task_postrun)
        if signal.receivers
        for receiver in signal._live_receivers(task)
    )


def batch_result(slot: ResultSlot, backend: Any, request: Any, value: Any, encoded: Any) -> bool:
    """Put the backend's record into ``slot``. False if the caller has to store it itself.

    ``encoded`` is the value as the engine has encoded it, or ``None``.
    """
    if not slot.may_wait or vars(request).get(PENDING_RETRY) or not _is_shared(slot, backend):
        return False
    if is_from_message(request) and (request.chord or request.chain):
        return False  # Its successors do not wait for a batch.
    if request.delivery_info.get("redelivered") is not False:  # It must not overwrite a success.
        return False
    if encoded is not None and len(encoded.data) > MAX_BATCHED_BYTES:
        return False
    if type(value) is str and len(value) > MAX_BATCHED_BYTES:
        return False
    data, expires = _encode_record(backend, request, value, encoded), backend.expires or 0
    if len(data) > MAX_BATCHED_BYTES or not isinstance(expires, int):
        return False
    db, key = int(backend.connparams.get("db") or 0), backend.get_key_for_task(request.id)
    slot.record = BackendRecord(slot.is_transient, db, key, data, expires)
    return True


def _encode_record(backend: Any, request: Any, value: Any, encoded: Any) -> bytes:
    meta = backend._get_result_meta(backend.prepare_value(value), SUCCESS, None, request)
    meta["task_id"] = request.id
    if backend.serializer == "json" and not backend.compression:
        data = encode_result_meta(meta, encoded)
        if data is not None:
            return data
    record: bytes = ensure_bytes(backend.encode(meta))
    return record


def note_written(slot: ResultSlot, backend: Any) -> None:
    """The backend has the result, so the job's own record would be a duplicate."""
    if slot.is_transient and backend.written_by_worker:
        slot.record = BackendRecord(True)


def _is_shared(slot: ResultSlot, backend: Any) -> bool:
    """Whether this is the unmodified Redis backend, on the broker's server."""
    if type(backend) is not getattr(sys.modules.get(REDIS_BACKEND), "RedisBackend", None):
        return False
    methods = _write_path(backend)
    state = methods, tuple(map(type, methods))  # A wrapt proxy equals the method that it wraps.
    checked, is_shared = vars(backend).get("_shares_server", (None, False))
    if state != checked:
        is_shared = slot.shares_server(backend.connparams) and all(map(_is_unpatched, methods))
        backend._shares_server = state, is_shared
    return bool(is_shared)


def _is_unpatched(method: Any) -> bool:
    if type(method) is not MethodType or hasattr(method.__func__, "__wrapped__"):
        return False
    module: str = getattr(method.__func__, "__globals__", {}).get("__name__", "")
    return module.startswith(OWN_MODULES)
