"""The tracer: run one task with Celery's hooks, signals, logging and result storage.

`build_tracer` returns the function that does this, for workers and for ``Task.apply``. Libraries
patch ``celery.app.trace.build_tracer``, so callers look it up here on each use, and the tracer
takes exactly four positional arguments: ``(uuid, args, kwargs, request)``.

Around the body, in this order: ``task_prerun``, ``before_start``; the body; then

* success: ``on_success``, ``task_success``, the log line, ``after_return``;
* failure: error callbacks, ``on_failure``, ``task_failure``, the log line, ``after_return``;
* retry: ``on_retry``, ``task_retry``, the log line;
* `Ignore`, `Reject` and a suspension: the log line;

and ``task_postrun`` last. The tracer's result becomes one settlement in the engine
(`celery._bridge.execution.run_job`). A result backend other than the engine's store is written
before that settlement, from here or in a batch (`celery._bridge.execution.batched_results`).
The outcome stands from the first of these hooks on, even if the task is killed in one of them.
"""

from __future__ import annotations

import logging
import os
import sys
import time
import traceback
from collections import namedtuple
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import CoroutineType, FunctionType, MethodType, TracebackType
from typing import TYPE_CHECKING, Any
from warnings import warn

from billiard.einfo import ExceptionInfo, ExceptionWithTraceback
from kombu.exceptions import EncodeError
from kombu.serialization import loads as loads_message
from kombu.serialization import prepare_accept_content
from kombu.utils.encoding import safe_repr

from celery import signals
from celery._bridge.execution.batched_results import (
    batch_result,
    has_result_observers,
    note_written,
)
from celery._bridge.execution.callbacks import call_errbacks as _call_errbacks
from celery._bridge.execution.callbacks import follow_up, leave_successors
from celery._bridge.execution.coroutines import Steps, finish_hook, raisable, run_steps
from celery._bridge.execution.duplicates import successful_requests
from celery._bridge.execution.log_policies import (
    LOG_FAILURE,
    LOG_IGNORED,
    LOG_INTERNAL_ERROR,
    LOG_REJECTED,
    get_log_policy,
    log_policy_expected,
    log_policy_ignore,
    log_policy_internal,
    log_policy_reject,
    log_policy_t,
    log_policy_unexpected,
)
from celery._bridge.execution.outcomes import (
    deferring_exit,
    is_from_message,
    is_reported,
    is_result_ignored,
    record,
    record_failure,
    record_retry,
    record_success,
    send_failure,
    stores_errors,
)
from celery._bridge.steps.suspension import SUSPENDED, JobSuspended, check_steps
from celery._state import _task_stack, get_current_app
from celery.app.task import Context
from celery.app.task import Task as BaseTask
from celery.canvas import group
from celery.exceptions import BackendGetMetaError, Ignore, InvalidTaskError, Reject, Retry
from celery.result import AsyncResult
from celery.states import EXCEPTION_STATES, FAILURE, IGNORED, REJECTED, RETRY, STARTED, SUCCESS
from celery.utils.log import get_logger
from celery.utils.nodenames import gethostname
from celery.utils.objects import mro_lookup
from celery.utils.saferepr import saferepr
from taskmq_celery.execution.request_state import KEEP_OUTCOME, RESULT_SLOT

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "TraceInfo",
    "build_tracer",
    "reset_worker_optimizations",
    "setup_worker_optimizations",
    "trace_task",
)

logger = get_logger(__name__)

# Applications assign their own formats to these.
LOG_RECEIVED = "Task %(name)s[%(id)s] received"
LOG_SUCCESS = "Task %(name)s[%(id)s] succeeded in %(runtime)ss: %(return_value)s"
HOOK_FAILED = {
    "on_success": "Task %(name)s[%(id)s] on_success handler raised: %(exc)s",
    "after_return": "Task %(name)s[%(id)s] after_return handler raised: %(exc)s",
}
LOG_RETRY = "Task %(name)s[%(id)s] retry: %(exc)s"
LOG_SUSPENDED = "Task %(name)s[%(id)s] suspended"

IGNORE_STATES = frozenset({IGNORED, RETRY, REJECTED})
"""States in which the task has not returned: ``after_return`` is not called."""

trace_ok_t = namedtuple("trace_ok_t", ("retval", "info", "runtime", "retstr"))

send_prerun = signals.task_prerun.send
send_postrun = signals.task_postrun.send
send_success = signals.task_success.send


def get_task_name(request: Any, default: str) -> str:
    """The task's name for logs: its ``shadow`` name, if the caller gave one."""
    return getattr(request, "shadow", None) or default


def info(fmt: str, context: Mapping[str, Any]) -> None:
    """Log a line at INFO, with its fields in ``record.data``."""
    logger.info(fmt, context, extra={"data": context})


class TraceInfo:
    """The outcome of a task that did not succeed: its state, and the exception as ``retval``."""

    __slots__ = ("retval", "state")

    def __init__(self, state: str, retval: Any = None) -> None:
        self.state = state
        self.retval = retval

    def handle_error_state(
        self, task: Any, req: Any, eager: bool = False, call_errbacks: bool = True
    ) -> Any:
        """Run the hooks, signals and logging of a retry or failure, and return the
        ``ExceptionInfo``."""
        store = stores_errors(task, req, eager=eager)
        handle = self.handle_retry if self.state == RETRY else self.handle_failure
        return handle(task, req, store_errors=store, call_errbacks=call_errbacks)

    def handle_reject(self, task: Any, req: Any, **kwargs: Any) -> Any:
        einfo = ExceptionInfo(internal=True)
        self._log_error(task, req, einfo)
        return einfo

    handle_ignore = handle_reject

    def handle_retry(self, task: Any, req: Any, store_errors: bool = True, **kwargs: Any) -> Any:
        kind, _, trace = sys.exc_info()
        try:
            einfo = ExceptionInfo((kind, self.retval, trace))
            record_retry(task.backend, req, self.retval, einfo.traceback, store=store_errors)
            self._keep(task, req, einfo, "on_retry", signals.task_retry)
            with deferring_exit(req):
                returned = task.on_retry(self.retval.exc, req.id, req.args, req.kwargs, einfo)
                finish_hook(task.app, returned)
                signals.task_retry.send(sender=task, request=req, reason=self.retval, einfo=einfo)
            name = get_task_name(req, task.name)
            info(LOG_RETRY, {"id": req.id, "name": name, "exc": str(self.retval)})
            return einfo
        finally:
            del trace  # break the cycle between the frame and its traceback

    def handle_failure(
        self, task: Any, req: Any, store_errors: bool = True, call_errbacks: bool = True
    ) -> Any:
        exc, trace = self.retval, self.retval.__traceback__
        try:
            einfo = ExceptionInfo((type(exc), exc, trace))
            if is_reported(task.backend, req):
                record_failure(task.backend, req, exc, einfo.traceback, store=store_errors)
            if req.get("_children"):
                _keep_children(task, req)
            try:
                if call_errbacks:
                    _call_errbacks(task.app, req, exc, einfo.traceback)
                self._keep(task, req, einfo, "on_failure", signals.task_failure)
            finally:
                self._call_failure_hooks(task, req, einfo, trace)
            return _unwrapped(einfo)
        finally:
            del trace

    def _keep(self, task: Any, req: Any, einfo: Any, hook: str, signal: Any) -> None:
        """Make this outcome stand, if a hook or a receiver is about to run."""
        if KEEP_OUTCOME in vars(req) and (
            task_has_custom(task, hook)
            or task_has_custom(task, "after_return")
            or signal.receivers
            or has_result_observers(task)
        ):
            _keep_outcome(req, trace_ok_t(einfo, self, None, None))

    def _call_failure_hooks(
        self, task: Any, req: Any, einfo: Any, trace: TracebackType | None
    ) -> None:
        try:
            with deferring_exit(req):
                returned = task.on_failure(self.retval, req.id, req.args, req.kwargs, einfo)
                finish_hook(task.app, returned)
        except (MemoryError, Reject):
            raise
        except Exception:  # a broken hook must not hide the failure from the others
            self._announce_failure(task, req, einfo, trace)
            raise
        self._announce_failure(task, req, einfo, trace)

    def _announce_failure(
        self, task: Any, req: Any, einfo: Any, trace: TracebackType | None
    ) -> None:
        with deferring_exit(req):
            signals.task_failure.send(
                sender=task,
                task_id=req.id,
                exception=self.retval,
                args=req.args,
                kwargs=req.kwargs,
                traceback=trace,
                einfo=einfo,
            )
        self._log_error(task, req, einfo)

    def _log_error(self, task: Any, req: Any, einfo: Any) -> None:
        exc = self.retval
        policy = get_log_policy(task, einfo, exc)
        context = {
            "hostname": req.hostname,
            "id": req.id,
            "name": get_task_name(req, task.name),
            "exc": _repr(exc),
            "traceback": einfo.traceback,
            "args": req.get("argsrepr") or _repr(req.args),
            "kwargs": req.get("kwargsrepr") or _repr(req.kwargs),
            "description": policy.description,
            "internal": einfo.internal,
        }
        exc_info = (type(exc), exc, exc.__traceback__) if policy.traceback else None
        logger.log(
            policy.severity, policy.format, context, exc_info=exc_info, extra={"data": context}
        )


def _keep_outcome(req: Any, traced: Any) -> None:
    """In a worker, make an outcome stand before the hooks that follow it."""
    fields = vars(req)
    if KEEP_OUTCOME in fields:
        fields[KEEP_OUTCOME](fields, traced)


def _keep_children(task: Any, req: Any) -> None:
    """Store the tasks that this task has sent, beside the engine's record."""
    if not (req.called_directly or req.is_eager) and hasattr(task.backend, "keep_children"):
        record(task.backend, "keep_children", req.id, req)


def _unwrapped(einfo: Any) -> Any:
    """Unwrap the exception in an ``ExceptionInfo``, for code that reads it after the signals."""
    if isinstance(einfo.exception, ExceptionWithTraceback):
        einfo.exception = einfo.exception.exc
    return einfo


def _repr(value: Any) -> str:
    try:
        return repr(value)
    except Exception as error:
        return f"<no text: repr() raised {type(error).__name__}>"


def task_has_custom(task: Any, attr: str) -> bool:
    """Whether a task's ``attr`` is overridden by a subclass or patched on `Task`."""
    kind, base_module = task.__class__, BaseTask.__module__  # not type(): a task may be a proxy
    return mro_lookup(kind, attr, stop={BaseTask, object}, monkey_patched=[base_module]) is not None


def traceback_clear(exc: Any = None) -> None:
    """Clear the local variables in the traceback of ``exc``, or of the exception being handled."""
    trace = getattr(exc, "__traceback__", None) or sys.exc_info()[2]
    traceback.clear_frames(trace)
    for frame, _ in traceback.walk_tb(trace):
        frame.f_locals  # noqa: B018  # before Python 3.13, this refreshes the frame's copy of them


def build_tracer(
    name: str,
    task: Any,
    loader: Any = None,
    hostname: str | None = None,
    store_errors: bool = True,
    Info: type[TraceInfo] = TraceInfo,  # noqa: N803  # Celery's parameter
    eager: bool = False,
    propagate: bool = False,
    app: Celery | None = None,
    monotonic: Callable[[], float] = time.monotonic,
    trace_ok_t: Any = trace_ok_t,
    IGNORE_STATES: frozenset[str] = IGNORE_STATES,  # noqa: N803  # Celery's parameter
) -> Callable[..., Any]:
    """Build the function that runs ``task`` once: ``tracer(uuid, args, kwargs, request)``.

    The tracer returns a `trace_ok_t`, whose ``info`` is ``None`` after a success and has the state
    otherwise. The task's exception is raised only with ``propagate``. An error outside the body (a
    hook, a bad message) is reported, and raised if ``eager``.

    ``request`` is the mapping that becomes ``task.request``. ``store_errors`` and ``hostname`` are
    ignored: the engine stores every outcome, and the request has the worker's name.
    """
    app = app or task.app
    tracer = _Tracer(name, task, app, loader or app.loader)
    tracer.outcome_type, tracer.result_type, tracer.ignored = Info, trace_ok_t, IGNORE_STATES
    tracer.eager, tracer.propagate, tracer.monotonic = eager, propagate, monotonic
    return tracer.trace_task


def is_patched(task: Any) -> bool:
    """Whether a library has wrapped `build_tracer`, or the tracer of this task."""
    if type(build_tracer) is not FunctionType or build_tracer.__globals__ is not globals():
        return True
    tracer = task.__trace__
    is_ours = type(tracer) is MethodType and type(tracer.__self__) is _Tracer
    return tracer is not None and not is_ours


class _Tracer:
    """The state of one tracer. The task's hooks are looked up once, but its body on every run,
    because libraries replace ``run`` on the instance at any time."""

    outcome_type: type[TraceInfo]
    result_type: Any
    ignored: frozenset[str]
    eager: bool
    propagate: bool
    monotonic: Callable[[], float]

    def __init__(self, name: str, task: Any, app: Celery, loader: Any) -> None:
        self.name = name
        self.task = task
        self.app = app
        self.loader = loader
        self.deduplicates = app.conf.worker_deduplicate_successful_tasks and task.acks_late
        self.has_call = task_has_custom(task, "__call__")
        self.has_before_start = task_has_custom(task, "before_start")
        self.has_on_success = task_has_custom(task, "on_success")
        self.has_after_return = task_has_custom(task, "after_return")

    def trace_task(self, uuid: str, args: Any, kwargs: Any, request: Any = None) -> Any:
        """Run the task once. See `build_tracer`."""
        return run_steps(self.app, self.steps(uuid, args, kwargs, request))

    def steps(self, uuid: str, args: Any, kwargs: Any, request: Any = None) -> Steps:
        """`trace_task` as a generator, which yields the coroutine of an ``async def`` body."""
        outcome = returned = runtime = text = None
        try:
            if not hasattr(kwargs, "items"):
                raise InvalidTaskError("Task keyword arguments is not a mapping")
            context = Context(request or {}, args=args, called_directly=False, kwargs=kwargs)
            if self.deduplicates and (done := self._done_before(context, uuid)):
                context.get("_done_before", []).append(done[0])  # stored at settlement
                return self.result_type(None, None, 0.0, None)
            outcome, returned, runtime, text = yield from self._run_as_current(
                context, uuid, args, kwargs, request
            )
        except (MemoryError, Reject):  # raised by hooks and deduplication, not by the task
            raise
        except Exception as exc:
            if self.propagate:
                raise
            _signal_internal_error(self.task, uuid, args, kwargs, request, exc)
            if self.eager:
                raise
            returned = report_internal_error(self.task, exc)
        return self.result_type(returned, outcome, runtime, text)

    def _done_before(self, context: Any, uuid: str) -> tuple[Any] | None:
        """The stored result, as a 1-tuple, if a redelivered task has already succeeded.

        If it succeeded in another process, that process may have died before sending the
        successors. They are sent now, unless the record lists them. Raises `Reject` if that fails,
        so that the message is kept.
        """
        if not (context.delivery_info or {}).get("redelivered"):
            return None
        known = uuid in successful_requests
        found = AsyncResult(uuid, app=self.app)
        try:
            if found.state != SUCCESS:
                return (None,) if known else None
        except BackendGetMetaError:
            return (None,) if known else None
        try:
            meta = found._get_task_meta()
            if not known and not meta.get("children"):
                self._send_successors(context, uuid, meta["result"])
            if context.chord and is_from_message(context):  # it may not have been counted
                record_success(self.task.backend, context, uuid, meta["result"], store=False)
        except MemoryError:
            raise
        except Exception as exc:
            logger.error(  # noqa: G201  # not the task's error
                "Cannot send the successors of the deduplicated task %s[%s]: its message stays "
                "unacknowledged",
                self.name,
                uuid,
                exc_info=True,
            )
            raise Reject(exc, requeue=True) from exc
        successful_requests.add(uuid)
        return (meta["result"],)

    def _send_successors(self, context: Any, uuid: str, retval: Any) -> None:
        follow_up(self.app, context, retval, uuid)

    def _run_as_current(
        self, context: Any, uuid: str, args: Any, kwargs: Any, request: Mapping[str, Any] | None
    ) -> Steps:
        """Run the task as the current task, between ``task_prerun`` and ``task_postrun``."""
        task = self.task
        retval = state = None
        _task_stack.push(task)
        task.push_request(context)
        signal_args = {"task_id": uuid, "task": task, "args": args, "kwargs": kwargs}
        try:
            try:
                if signals.task_prerun.receivers:
                    send_prerun(sender=task, **signal_args)
                self.loader.on_task_init(uuid, task)
                if task.track_started and self._stores_start(context):
                    fields = {"pid": os.getpid(), "hostname": context.hostname}
                    record(task.backend, "store_result", uuid, fields, STARTED, request=context)
            except (MemoryError, Reject):
                raise
            except Exception as exc:  # the body cannot start, so the task has failed
                if self.eager or self.propagate:
                    raise
                _signal_internal_error(task, uuid, args, kwargs, request, exc)
                report_internal_error(task, exc)
                state, retval = FAILURE, exc
                return self._on_error(context, FAILURE, exc)
            outcome, returned, runtime, text = yield from self._run_body(
                context, uuid, args, kwargs
            )
            state, retval = (outcome.state, outcome.retval) if outcome else (SUCCESS, returned)
            if self.has_after_return and state not in self.ignored and state != SUSPENDED:
                self._call_hook_safely(
                    context, "after_return", state, retval, uuid, args, kwargs, None
                )
            return outcome, returned, runtime, text
        finally:
            try:
                if signals.task_postrun.receivers:
                    with deferring_exit(context):
                        send_postrun(sender=task, retval=retval, state=state, **signal_args)
            finally:
                _task_stack.pop()
                task.pop_request()
                self._clean_up()

    def _clean_up(self) -> None:
        """Run the backend's and the loader's cleanup. An error does not change the outcome."""
        if self.eager:
            return
        try:
            backend = self.task.backend
            if getattr(backend, "written_by_worker", False):
                backend.process_cleanup()
            self.loader.on_process_cleanup()
        except MemoryError:
            raise
        except Exception as exc:
            logger.error(  # noqa: G201  # not the task's error
                "Process cleanup failed: %r", exc, exc_info=True
            )

    def _run_body(self, context: Any, uuid: str, args: Any, kwargs: Any) -> Steps:
        """Run the body and report how it ended: (outcome, returned, runtime, text)."""
        task = self.task
        started = self.monotonic()
        try:
            if self.has_before_start:
                finish_hook(self.app, task.before_start(uuid, args, kwargs))
            # A custom __call__ that delegates to Task.__call__ continues this run.
            context._protected = not self.has_call
            body = task if self.has_call else task.run
            try:
                retval = body(*args, **kwargs)
                if type(retval) is CoroutineType:
                    retval = yield retval
            except BaseException as exc:
                check_steps(exc)
                raise
            check_steps()
            runtime = self.monotonic() - started
            check = context.get("_check_result")
            encoded = None if check is None else check(retval)
            self._send_successors(context, uuid, retval)
            is_observed = self.has_on_success or self.has_after_return
            if signals.task_success.receivers or signals.task_postrun.receivers:
                is_observed = is_observed or has_result_observers(task)
            if is_reported(task.backend, context):
                self._record_success(context, uuid, retval, encoded, is_observed=is_observed)
            elif context.get("_children"):
                _keep_children(task, context)
        except JobSuspended as exc:
            info(LOG_SUSPENDED, {"id": uuid, "name": get_task_name(context, self.name)})
            return self._cleared(exc, self.outcome_type(SUSPENDED, exc), exc)
        except Reject as exc:
            leave_successors(context)
            outcome = self.outcome_type(REJECTED, exc)
            einfo = outcome.handle_reject(task, context)
            if not exc.requeue and not self.eager:  # a failure for its successors
                if is_reported(task.backend, context):
                    stored = self._stores(context)
                    record_failure(task.backend, context, exc, einfo.traceback, store=stored)
                _call_errbacks(task.app, context, exc, einfo.traceback)
                _keep_outcome(context, trace_ok_t(einfo, outcome, None, None))
                send_failure(task, context, exc, einfo)
            return self._cleared(exc, outcome, einfo)
        except Ignore as exc:
            outcome = self.outcome_type(IGNORED, exc)
            einfo = outcome.handle_ignore(task, context)
            # A native replacement is stored only with the settlement, so the task may run again.
            if getattr(exc, "graph", None) is None and has_result_observers(task):
                _keep_outcome(context, trace_ok_t(einfo, outcome, None, None))
            return self._cleared(exc, outcome, einfo)
        except Retry as exc:
            return self._on_error(context, RETRY, exc)
        except Exception as exc:
            return self._on_error(context, FAILURE, exc)
        if is_observed:
            _keep_outcome(context, trace_ok_t(retval, None, runtime, None))
        if self.has_on_success:
            self._call_hook_safely(context, "on_success", retval, uuid, args, kwargs)
        if signals.task_success.receivers:
            with deferring_exit(context):
                send_success(sender=task, result=retval, runtime=runtime)
        return None, retval, runtime, self._log_success(context, retval, runtime)

    def _record_success(
        self, context: Any, uuid: str, retval: Any, encoded: Any, *, is_observed: bool
    ) -> None:
        backend = self.task.backend
        if self.eager:
            record(backend, "mark_as_done", uuid, retval, context, self._stores(context))
            return
        store = not is_result_ignored(self.task, context)
        slot = context.get(RESULT_SLOT) if store else None
        if (
            slot is not None
            and not is_observed
            and batch_result(slot, backend, context, retval, encoded)
        ):
            return
        is_written = record_success(backend, context, uuid, retval, store=store)
        if slot is not None and is_written:
            note_written(slot, backend)
        elif slot is not None:
            slot.may_wait = True  # the worker's batch outlasts an outage
            batch_result(slot, backend, context, retval, encoded)

    def _on_error(self, context: Any, state: str, exc: BaseException) -> Any:
        leave_successors(context)
        if self.propagate:
            raise raisable(exc)
        outcome = self.outcome_type(state, exc)
        failed = state == FAILURE
        einfo = outcome.handle_error_state(
            self.task, context, eager=self.eager, call_errbacks=failed
        )
        return self._cleared(exc, outcome, einfo)

    def _cleared(self, exc: BaseException, outcome: TraceInfo, einfo: Any) -> Any:
        """Clear the body's frames, and return the outcome."""
        traceback_clear(exc)
        return outcome, einfo, None, None

    def _stores_start(self, context: Any) -> bool:
        return self._stores(context) and not self.eager and not self.task._keeps_state()

    def _stores(self, context: Any) -> bool:
        """Whether the result of a run that succeeds is to be stored."""
        task = self.task
        stored = task.store_eager_result if self.eager else is_reported(task.backend, context)
        return bool(stored) and not is_result_ignored(task, context)

    def _log_success(self, context: Any, retval: Any, runtime: float) -> str:
        text = saferepr(retval, self.task.resultrepr_maxsize)
        if logger.isEnabledFor(logging.INFO):
            fields = {
                "id": context.id,
                "name": get_task_name(context, self.name),
                "return_value": text,
                "runtime": runtime,
                "args": context.get("argsrepr") or saferepr(context.args),
                "kwargs": context.get("kwargsrepr") or saferepr(context.kwargs),
            }
            info(LOG_SUCCESS, fields)
        return text

    def _call_hook_safely(self, context: Any, hook: str, *args: Any) -> None:
        """Call a hook that runs after the outcome is decided. Its error is only logged, except in
        eager mode."""
        try:
            with deferring_exit(context):
                finish_hook(self.app, getattr(self.task, hook)(*args))
        except (MemoryError, Reject):
            raise
        except Exception as exc:
            if self.eager:
                raise
            fields = {
                "name": get_task_name(context, self.name),
                "id": context.id,
                "exc": _repr(exc),
            }
            logger.exception(HOOK_FAILED[hook], fields)


def trace_task(
    task: Any,
    uuid: str,
    args: Iterable[Any],
    kwargs: dict[str, Any],
    request: Any = None,
    **opts: Any,
) -> Any:
    """Run a task through its tracer, which is built once and kept as ``task.__trace__``.

    Returns a `trace_ok_t`, even after an error outside the body.
    """
    given = {} if request is None else request
    try:
        run = task.__trace__ = task.__trace__ or build_tracer(task.name, task, **opts)
        return run(uuid, args, kwargs, given)
    except Reject:
        raise
    except Exception as error:
        _signal_internal_error(task, uuid, args, kwargs, given, error)
        einfo = report_internal_error(task, error)
    return trace_ok_t(einfo, TraceInfo(FAILURE, einfo.exception), 0.0, None)


_localized: list[Any] = []
"""The tasks, accepted content types and hostname of this process's worker."""


def fast_trace_task(
    task: str,
    uuid: str,
    request: dict[str, Any],
    body: Any,
    content_type: str | None,
    content_encoding: str | None,
    loads: Callable[..., Any] = loads_message,
    _loc: Sequence[Any] | None = None,
    hostname: str | None = None,
    **_: Any,
) -> tuple[int, Any, float | None]:
    """`trace_task_ret` for the app of this process's worker."""
    known = _localized if _loc is None else _loc
    if not known:
        raise RuntimeError(
            "The worker task registry is empty: call celery.app.trace.setup_worker_optimizations"
            "(app) in this process first"
        )
    tasks, accept, host = known
    message = body, content_type, content_encoding, loads, accept
    return _trace_message(tasks[task], uuid, request, message, hostname or host)


def trace_task_ret(
    name: str,
    uuid: str,
    request: dict[str, Any],
    body: Any,
    content_type: str | None,
    content_encoding: str | None,
    loads: Callable[..., Any] = loads_message,
    app: Celery | None = None,
    **extra_request: Any,
) -> tuple[int, Any, float | None]:
    """Run the task of one message. The body is ``(args, kwargs, embed)``, and is encoded unless its
    content type is empty.

    Returns ``(0, result repr, runtime)`` after a success, and ``(1, ExceptionInfo, runtime)``
    otherwise.
    """
    app = app or get_current_app()
    accept = prepare_accept_content(app.conf.accept_content)
    message = body, content_type, content_encoding, loads, accept
    return _trace_message(
        app.tasks[name], uuid, {**request, **extra_request}, message, gethostname(), app=app
    )


def _trace_message(
    task: Any,
    uuid: str,
    request: dict[str, Any],
    message: tuple[Any, str | None, str | None, Callable[..., Any], Any],
    hostname: str,
    **opts: Any,
) -> tuple[int, Any, float | None]:
    body, content_type, content_encoding, loads, accept = message
    if content_type:
        body = loads(body, content_type, content_encoding, accept=accept)
    args, kwargs, embed = body
    given = {"args": args, "kwargs": kwargs, "hostname": hostname, "is_eager": False}
    request = {**request, **given, **(embed or {})}
    returned, info, runtime, text = trace_task(task, uuid, args, kwargs, request, **opts)
    return (0, text, runtime) if info is None else (1, returned, runtime)


def report_internal_error(task: Any, exc: BaseException) -> Any:
    """Warn of an exception raised outside the task's body, and return its ``ExceptionInfo``."""
    kind, value, trace = sys.exc_info()
    try:
        einfo = ExceptionInfo((kind, value, trace), internal=True)
        warn(
            RuntimeWarning(f"Exception raised outside body: {exc!r}:\n{einfo.traceback}"),
            stacklevel=2,
        )
        return einfo
    finally:
        del trace


def _signal_internal_error(
    task: Any, uuid: str, args: Any, kwargs: Any, request: Any, exc: BaseException
) -> None:
    trace = exc.__traceback__
    try:
        signals.task_internal_error.send(
            sender=task,
            task_id=uuid,
            args=args,
            kwargs=kwargs,
            request=request,
            exception=exc,
            traceback=trace,
            einfo=ExceptionInfo((type(exc), exc, trace), internal=True),
        )
    finally:
        del trace


def setup_worker_optimizations(app: Celery, hostname: str | None = None) -> None:
    """Make ``app`` the process-wide app. A worker calls this when it starts."""
    app.set_current()
    app.set_default()
    app.finalize(auto=True)
    accept = prepare_accept_content(app.conf.accept_content)
    _localized[:] = [app._tasks, accept, hostname or gethostname()]


def reset_worker_optimizations(app: Celery | None = None) -> None:
    """Undo `setup_worker_optimizations`, except for the current and default app."""
    _localized.clear()
