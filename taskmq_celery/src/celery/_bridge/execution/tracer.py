"""Run one task with Celery's hooks, signals and result storage.

Around the body, in this order: ``task_prerun``, ``before_start``; the body; then

* success: ``on_success``, ``task_success``, the log line, ``after_return``;
* failure: error callbacks, ``on_failure``, ``task_failure``, the log line, ``after_return``;
* retry: ``on_retry``, ``task_retry``, the log line;
* `Ignore`, `Reject` and a suspension: the log line;

and ``task_postrun`` last. The tracer's result becomes one settlement in the engine
(`celery._bridge.execution.run_job`). A result backend other than the engine's store is written
before that settlement, from here or in a batch (`celery._bridge.execution.outcomes`).
The outcome stands from the first of these hooks on, even if the task is killed in one of them.
"""

from __future__ import annotations

import logging
import os
from collections import namedtuple
from collections.abc import Callable, Iterator, Mapping
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Protocol

from celery import signals
from celery._bridge.steps.suspension import SUSPENDED, JobSuspended, check_steps
from celery._state import _task_stack
from celery.exceptions import BackendGetMetaError, Ignore, InvalidTaskError, Reject, Retry
from celery.states import FAILURE, IGNORED, REJECTED, RETRY, STARTED, SUCCESS
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.clock import real_monotonic
from taskmq_celery.execution.request_state import (
    CHECK_RESULT,
    HOOK_FAILED,
    KEEP_OUTCOME,
    NATIVE_HOOKS,
    PREVIOUS_RESULT,
    RESULT_SLOT,
)

from .callbacks import call_errbacks, follow_up, leave_successors
from .context import is_from_message
from .coroutines import Steps, current_run, finish_hook, leave_loop, raisable, run_steps
from .outcomes import (
    batch_result,
    deferring_exit,
    exception_info,
    has_result_observers,
    is_reported,
    is_result_ignored,
    note_written,
    record,
    record_failure,
    record_success,
    send_failure,
    stores_errors,
)
from .rerouting import route_errbacks

if TYPE_CHECKING:
    from celery.app.base import Celery
    from celery.app.trace import TraceInfo

__all__ = (
    "SUCCESSFUL_MAX",
    "TraceModule",
    "Tracer",
    "call_native_hooks",
    "keep_children",
    "keep_outcome",
    "real_monotonic",
    "successful_requests",
    "trace_ok_t",
)

trace_ok_t = namedtuple("trace_ok_t", ("retval", "info", "runtime", "retstr"))
SUCCESSFUL_MAX = 1_000


class RecentIds:
    """A bounded set of the most recently added ids. Every task uses it, so it must be cheap."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._items: dict[Any, None] = {}

    def add(self, item: Any) -> None:
        """Add an id, evicting the oldest if the set is full."""
        items = self._items
        items[item] = None
        if len(items) > self.limit:
            del items[next(iter(items))]

    def discard(self, item: Any) -> None:
        """Remove an id if it is present."""
        self._items.pop(item, None)

    def clear(self) -> None:
        """Remove all ids."""
        self._items.clear()

    def __contains__(self, item: object) -> bool:
        return item in self._items

    def __iter__(self) -> Iterator[Any]:
        return iter(list(self._items))

    def __len__(self) -> int:
        return len(self._items)


successful_requests = RecentIds(SUCCESSFUL_MAX)
"""The ids of the tasks that have succeeded in this worker."""


class TraceModule(Protocol):
    """The names that a tracer takes from `celery.app.trace`. Applications and libraries replace
    them there, so they are looked up on each use."""

    logger: logging.Logger
    AsyncResult: Callable[..., Any]
    Context: Callable[..., Any]
    task_has_custom: Callable[[Any, str], bool]
    send_prerun: Callable[..., object]
    send_postrun: Callable[..., object]
    send_success: Callable[..., object]
    log_success: Callable[[str, Any, Any, Any, float], str]
    log_suspension: Callable[[str, Any, str], None]
    log_hook_failure: Callable[[str, Any, str, Exception], None]
    report_internal_error: Callable[[Any, BaseException], Any]
    _signal_internal_error: Callable[..., None]
    traceback_clear: Callable[[BaseException], None]


class Tracer:
    """The state of one tracer. The task's hooks are looked up once, but its body on every run,
    because libraries replace ``run`` on the instance at any time."""

    outcome_type: type[TraceInfo]
    result_type: Any
    ignored: frozenset[str]
    eager: bool
    propagate: bool
    monotonic: Callable[[], float]

    def __init__(self, name: str, task: Any, app: Celery, loader: Any, module: TraceModule) -> None:
        self.name = name
        self.task = task
        self.app = app
        self.loader = loader
        self.module = module
        self.deduplicates = app.conf.worker_deduplicate_successful_tasks and task.acks_late
        self.has_call = module.task_has_custom(task, "__call__")
        self.has_before_start = module.task_has_custom(task, "before_start")
        self.has_on_success = module.task_has_custom(task, "on_success")
        self.has_after_return = module.task_has_custom(task, "after_return")
        self.sends_runtime = not follows_5_6(app.conf, Choice.SIGNAL_ARGUMENTS)

    def trace_task(self, uuid: str, args: Any, kwargs: Any, request: Any = None) -> Any:
        """Run the task once. See `celery.app.trace.build_tracer`."""
        return run_steps(self.app, self.steps(uuid, args, kwargs, request))

    def steps(self, uuid: str, args: Any, kwargs: Any, request: Any = None) -> Steps:
        """`trace_task` as a generator, which yields the coroutine of an ``async def`` body."""
        outcome = returned = runtime = text = None
        try:
            if not hasattr(kwargs, "items"):
                raise InvalidTaskError("Task keyword arguments is not a mapping")
            context = self.module.Context(
                request or {}, args=args, called_directly=False, kwargs=kwargs
            )
            if self.deduplicates and (done := self._earlier_result(context, uuid)):
                context.get(PREVIOUS_RESULT, []).append(done[0])  # stored at settlement
                return self.result_type(None, None, 0.0, None)
            outcome, returned, runtime, text = yield from self._run_as_current(
                context, uuid, args, kwargs, request
            )
        except (MemoryError, Reject):  # raised by hooks and deduplication, not by the task
            raise
        except Exception as exc:
            if self.propagate:
                raise
            yield from leave_loop()
            self.module._signal_internal_error(self.task, uuid, args, kwargs, request, exc)
            if self.eager:
                raise
            returned = self.module.report_internal_error(self.task, exc)
        return self.result_type(returned, outcome, runtime, text)

    def _earlier_result(self, context: Any, uuid: str) -> tuple[Any] | None:
        """The stored result, as a 1-tuple, if a redelivered task has already succeeded.

        If it succeeded in another process, that process may have died before sending the
        successors. They are sent now, unless the record lists them. Raises `Reject` if that fails,
        so that the message is kept.
        """
        if not (context.delivery_info or {}).get("redelivered"):
            return None
        task, stored = self.task, self.module.AsyncResult(uuid, app=self.app)
        known = uuid in successful_requests
        try:
            if stored.state != SUCCESS:
                return (None,) if known else None
        except BackendGetMetaError:
            return (None,) if known else None
        try:
            meta = stored._get_task_meta()
            if not known and not meta.get("children"):
                follow_up(task.app, context, meta["result"], uuid)
            if context.chord and is_from_message(context):  # it may not have been counted
                record_success(task.backend, context, uuid, meta["result"], store=False)
        except MemoryError:
            raise
        except Exception as exc:
            self.module.logger.error(  # noqa: G201  # not the task's error
                "Cannot send the successors of the deduplicated task %s[%s]: its message stays "
                "unacknowledged",
                task.name,
                uuid,
                exc_info=True,
            )
            raise Reject(exc, requeue=True) from exc
        successful_requests.add(uuid)
        return (meta["result"],)

    def _run_as_current(
        self, context: Any, uuid: str, args: Any, kwargs: Any, request: Mapping[str, Any] | None
    ) -> Steps:
        """Run the task as the current task, between ``task_prerun`` and ``task_postrun``."""
        task = self.task
        retval = state = None
        _task_stack.push(task)
        task.push_request(context)
        try:
            try:
                if signals.task_prerun.receivers:
                    self.module.send_prerun(**_run_arguments(task, uuid, args, kwargs))
                self.loader.on_task_init(uuid, task)
                if task.track_started and self._stores_start(context):
                    fields = {"pid": os.getpid(), "hostname": context.hostname}
                    record(task.backend, "store_result", uuid, fields, STARTED, request=context)
            except (MemoryError, Reject):
                raise
            except Exception as exc:  # the body cannot start, so the task has failed
                if self.eager or self.propagate:
                    raise
                self.module._signal_internal_error(task, uuid, args, kwargs, request, exc)
                self.module.report_internal_error(task, exc)
                state, retval = FAILURE, exc
                return self._on_error(context, FAILURE, exc)
            outcome, returned, runtime, text = yield from self._run_body(
                context, uuid, args, kwargs
            )
            state, retval = (outcome.state, outcome.retval) if outcome else (SUCCESS, returned)
            is_over = state not in self.ignored and state != SUSPENDED
            if self.has_after_return and is_over and HOOK_FAILED not in vars(context):
                self._call_hook_safely(
                    context, "after_return", state, retval, uuid, args, kwargs, None
                )
            return outcome, returned, runtime, text
        finally:
            try:
                if self.has_on_success:  # the run may have ended without one of Celery's hooks
                    call_native_hooks(context)
                if signals.task_postrun.receivers:
                    with deferring_exit(context):
                        self.module.send_postrun(
                            retval=retval, state=state, **_run_arguments(task, uuid, args, kwargs)
                        )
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
            self.module.logger.error(  # noqa: G201  # not the task's error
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
            check = vars(context).get(CHECK_RESULT)
            encoded = None if check is None else check(retval)
            follow_up(self.app, context, retval, uuid)
            is_observed = self.has_on_success or self.has_after_return
            if signals.task_success.receivers or signals.task_postrun.receivers:
                is_observed = is_observed or has_result_observers(task)
            backend = task.backend
            if is_reported(backend, context):
                yield from self._record_success(
                    backend, context, uuid, retval, encoded, is_observed=is_observed
                )
            elif context._children:
                keep_children(task, context)
        except JobSuspended as exc:
            self.module.log_suspension(self.name, context, uuid)
            return self._cleared(exc, self.outcome_type(SUSPENDED, exc), exc)
        except Reject as exc:
            leave_successors(context)
            outcome = self.outcome_type(REJECTED, exc)
            einfo = outcome.handle_reject(task, context)
            if not (exc.requeue or self.eager or self._only_rejects()):  # its successors fail
                if is_reported(task.backend, context):
                    stored = self._stores(context)
                    record_failure(task.backend, context, exc, einfo.traceback, store=stored)
                route_errbacks(self.app, context)
                call_errbacks(task.app, context, exc, einfo.traceback)
                keep_outcome(context, trace_ok_t(einfo, outcome, None, None))
                send_failure(task, context, exc, einfo)
            return self._cleared(exc, outcome, einfo)
        except Ignore as exc:
            outcome = self.outcome_type(IGNORED, exc)
            einfo = outcome.handle_ignore(task, context)
            # A native replacement is stored only with the settlement, so the task may run again.
            if getattr(exc, "graph", None) is None and has_result_observers(task):
                keep_outcome(context, trace_ok_t(einfo, outcome, None, None))
            return self._cleared(exc, outcome, einfo)
        except Retry as exc:
            return self._on_error(context, RETRY, exc)
        except Exception as exc:
            yield from leave_loop()  # the arguments did not fit, or the result cannot be encoded
            return self._on_error(context, FAILURE, exc)
        if is_observed:
            keep_outcome(context, trace_ok_t(retval, None, runtime, None))
        if self.has_on_success:
            self._call_hook_safely(context, "on_success", retval, uuid, args, kwargs)
        if signals.task_success.receivers and HOOK_FAILED not in vars(context):
            extra = {"runtime": runtime} if self.sends_runtime else {}
            with deferring_exit(context):
                self.module.send_success(sender=task, result=retval, **extra)
        return (
            None,
            retval,
            runtime,
            self.module.log_success(self.name, task, context, retval, runtime),
        )

    def _record_success(
        self, backend: Any, context: Any, uuid: str, retval: Any, encoded: Any, *, is_observed: bool
    ) -> Steps:
        if self.eager:
            record(backend, "mark_as_done", uuid, retval, context, self._stores(context))
            return
        store = not is_result_ignored(self.task, context)
        slot = vars(context).get(RESULT_SLOT) if store else None
        if (
            slot is not None
            and not is_observed
            and batch_result(slot, backend, context, retval, encoded)
        ):
            return
        if store and current_run.get() is not None:
            yield from leave_loop()
            backend = self.task.backend  # each thread has its own
        is_written = record_success(backend, context, uuid, retval, store=store)
        if slot is not None and is_written:
            note_written(slot, backend)
        elif slot is not None:
            slot.may_wait = True  # the worker's batch outlasts an outage
            batch_result(slot, backend, context, retval, encoded)

    def _on_error(self, context: Any, state: str, exc: BaseException) -> Any:
        leave_successors(context)
        if state == FAILURE:
            route_errbacks(self.app, context)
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
        self.module.traceback_clear(exc)
        return outcome, einfo, None, None

    def _only_rejects(self) -> bool:
        """Whether `Reject` leaves the task without an outcome, since a broker may return it."""
        return follows_5_6(self.app.conf, Choice.REJECTED_TASKS)

    def _stores_start(self, context: Any) -> bool:
        return self._stores(context) and not self.eager and not self.task._keeps_state()

    def _stores(self, context: Any) -> bool:
        """Whether the result of a run that succeeds is to be stored."""
        task = self.task
        stored = task.store_eager_result if self.eager else is_reported(task.backend, context)
        return bool(stored) and not is_result_ignored(task, context)

    def _call_hook_safely(self, context: Any, hook: str, *args: Any) -> None:
        """Call a hook that runs after the outcome is decided. Its error leaves the outcome as it
        is, and is raised only in eager mode."""
        try:
            with deferring_exit(context):
                finish_hook(self.app, getattr(self.task, hook)(*args))
        except (MemoryError, Reject):
            raise
        except Exception as exc:
            if self.eager:
                raise
            self.module.log_hook_failure(self.name, context, hook, exc)
            if follows_5_6(self.app.conf, Choice.FAILING_HOOKS):
                self._report_hook_error(context, exc)

    def _report_hook_error(self, context: Any, exc: Exception) -> None:
        """Report a hook's error as the task's failure. Its successors have started already."""
        task, call = self.task, (context.id, context.args, context.kwargs)
        vars(context)[HOOK_FAILED] = True
        self.module._signal_internal_error(task, *call, vars(context), exc)
        einfo = exception_info(exc)
        if getattr(task.backend, "written_by_worker", False) and stores_errors(task, context):
            failure = context.id, exc, FAILURE, einfo.traceback
            record(task.backend, "store_result", *failure, request=context)
        try:
            call_errbacks(task.app, context, exc, einfo.traceback)
            finish_hook(self.app, task.on_failure(exc, *call, einfo))
        except Exception as error:
            self.module.log_hook_failure(self.name, context, "on_failure", error)
        send_failure(task, context, exc, einfo)


def _run_arguments(task: Any, uuid: str, args: Any, kwargs: Any) -> dict[str, Any]:
    """The keywords of ``task_prerun`` and ``task_postrun``."""
    return {"sender": task, "task_id": uuid, "task": task, "args": args, "kwargs": kwargs}


def call_native_hooks(req: Any) -> None:
    """Call the hooks of a native task that have waited for its result to be stored."""
    for hook in vars(req).pop(NATIVE_HOOKS, ()):
        hook()


def keep_outcome(req: Any, traced: Any) -> None:
    """In a worker, make an outcome stand before the hooks that follow it."""
    fields = vars(req)
    if KEEP_OUTCOME in fields:
        fields[KEEP_OUTCOME](fields, traced)


def keep_children(task: Any, req: Any) -> None:
    """Store the tasks that this task has sent, beside the engine's record."""
    if not (req.called_directly or req.is_eager) and hasattr(task.backend, "keep_children"):
        record(task.backend, "keep_children", req.id, req)
