"""Run one engine job as a Celery task, and return its outcome to the engine.

`job_steps` is the engine's task for every Celery task. It runs the body through Celery's tracer,
and `TracedRun` converts the outcome to an ending: the value or exception that the engine settles.

| Celery | engine |
|---|---|
| success | the return value, with the results of the tasks that it called |
| `Ignore` | the job delegates to `NO_JOB_ID`: there is no result, and no successor runs |
| ``Task.replace`` | the job delegates |
| ``Task.add_to_chord`` | the job succeeds, and is extended |
| `Retry` | `RetryJob`, with the envelope of the next attempt; or a new Celery message |
| `Reject(requeue=True)` | `RetryJob`, with an envelope that says so |
| `Reject` | `RejectJob` |
| a wait for a step | `JobSuspended` |
| failure, or an error in what surrounds the body | the original exception |
"""

from __future__ import annotations

import datetime
import logging
import pickle
from collections.abc import Iterable
from functools import partial
from traceback import format_exception
from typing import TYPE_CHECKING, Any, cast

import msgspec
from billiard.einfo import ExceptionWithTraceback
from billiard.exceptions import SoftTimeLimitExceeded
from kombu.exceptions import EncodeError, OperationalError

from celery._bridge.execution.coroutines import Steps, current_run, leave_loop, raisable
from celery._bridge.execution.replacing import member_graph
from celery._bridge.publishing.route import as_messages
from celery._bridge.publishing.stored_messages import store_received
from celery._bridge.results.pickled_values import is_only_pickled, without_final_value
from celery._bridge.steps.suspension import SUSPENDED, is_broker_message
from celery.app.trace import traceback_clear
from celery.exceptions import Reject
from celery.utils.saferepr import saferepr
from taskmq import TaskContext, errors
from taskmq.call import Call, Extension, Options, Replacement
from taskmq.errors import RejectJob, RetryJob
from taskmq.frontend.running import Killed
from taskmq.jobs.failures import type_of
from taskmq.jobs.ids import new_id
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import request_dict
from taskmq_celery.execution.request_state import (
    ADDITIONS,
    CHECK_RESULT,
    EXITS,
    JOB,
    KEEP_OUTCOME,
    PENDING_RETRY,
    PREVIOUS_RESULT,
    RESULT_SLOT,
    SUCCESSORS,
    TRAIL,
)
from taskmq_celery.execution.result_encoding import BackendRecord, ResultEncoder, ResultSlot, pack
from taskmq_celery.execution.shutdown_deadline import requeueable
from taskmq_celery.graph.segments import Segment
from taskmq_celery.message import (
    BODY,
    EDITS,
    FOLLOWERS,
    FORWARD,
    LINKS,
    MEMBER_TASK,
    MESSAGE,
    NEXT,
    NO_JOB_ID,
    TRANSIENT,
    Member,
    WorkflowAdditions,
    followers_header,
    requeued_envelope,
)
from taskmq_celery.wire.send_time import continuing

from .context import Context
from .jobs import job_named
from .resuming import forward, ignored_ending
from .retry_events import announce_retried, send_retry
from .successors import Successors

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.engine_base import EngineBase

__all__ = [
    "MEMBER_TASK",
    "REQUEST",
    "TracedRun",
    "job_steps",
    "new_tracer",
    "rejection",
    "replacement_by",
    "retry_ending",
    "run_member",
]

TIMER_SLACK = 0.01
"""The pool starts a time limit slightly before the job's context does."""

REQUEST = "celery.worker.request:Request"
"""The default of ``Task.Request``."""
logger = logging.getLogger("celery.worker.request")
REPUBLISH_DELAY = 5.0


def job_steps(
    celery_task: Any,
    ctx: TaskContext,
    args: Iterable[Any],
    kwargs: dict[str, Any],
    exits: list[SystemExit],
    *,
    is_suspendable: bool,
) -> Steps:
    """Run ``celery_task`` for one delivery; return its value or raise what the engine acts upon.

    A ``SystemExit`` that comes after the outcome is decided is added to ``exits``. With
    ``is_suspendable``, the coroutine of an async body is yielded; the tracer must be unpatched.
    """
    trace = celery_task.__trace__ or new_tracer(celery_task, ctx.worker)
    call_in_pool = celery_task.app._pool_callers.get(ctx.worker)
    if call_in_pool is not None and not is_suspendable:
        trace = partial(call_in_pool, trace)
    request = request_dict(celery_task.app.conf, ctx.envelope, ctx.delivery, ctx.worker)
    if BODY in ctx.envelope.headers:  # the serializer decides between a list and a tuple
        args, kwargs = request["args"], request["kwargs"]
    else:
        args = list(args)
    if NEXT in ctx.envelope.headers or LINKS in ctx.envelope.headers:
        request[SUCCESSORS] = Successors(celery_task.app, ctx)
        del request["chain"], request["callbacks"]  # loaded on first use
    if EDITS in ctx.envelope.headers:
        request.update(*Segment(*ctx.envelope.headers[EDITS]).decoded(ctx.app))
    request[EXITS], request[JOB] = exits, ctx
    if request["delivery_info"]["redelivered"]:
        request[PREVIOUS_RESULT] = []
    if request["ignore_result"] is None:  # sent by name, without the option
        request["ignore_result"] = bool(celery_task.ignore_result)
    if FORWARD in ctx.envelope.headers:
        yield from leave_loop()
        try:
            return forward(celery_task, ctx, Context(request, args=args, kwargs=kwargs))
        except Reject as reject:
            raise rejection(ctx, reject) from reject
    is_optional = partial(is_only_pickled, celery_task, ctx.envelope)
    encoder = ResultEncoder(ctx, ignored=request["ignore_result"], is_optional=is_optional)
    request[CHECK_RESULT] = encoder.check
    additions = request.get(ADDITIONS) or WorkflowAdditions()
    request[TRAIL] = additions.trail
    eventer = celery_task.app._eventers.get(ctx.worker)
    sends_events = eventer is not None and eventer.sends_events_for(celery_task)
    custom_request = None
    if celery_task.Request != REQUEST:
        custom_request = (
            celery_task,
            ReceivedJob(ctx.app, ctx.delivery, ctx.envelope, ctx.worker),
            ctx.worker,
        )
        from celery.worker.custom_requests import report_accepted

        report_accepted(*custom_request)
    slot = request[RESULT_SLOT] = _result_slot(ctx, is_observed=custom_request is not None)
    run = TracedRun(ctx, celery_task, encoder, additions, sends_events or bool(custom_request))
    request[KEEP_OUTCOME] = run.keep
    if sends_events:
        eventer.emit("task-started", uuid=request["id"])
    try:
        if is_suspendable:
            traced = yield from trace.__self__.steps(request["id"], args, kwargs, request)
        else:
            traced = trace(request["id"], args, kwargs, request)
    except Reject as reject:  # raised by a hook, or by deduplication
        raise rejection(ctx, reject) from reject
    except (Killed, SystemExit) as error:
        if not run.outlasts(error):
            raise
        traced = run.kept
        if isinstance(error, SystemExit):
            exits.append(error)
    finally:
        run.kept = None  # its traceback refers to the request
    if ctx.envelope.timeout and _reached_soft_limit(ctx, traced):
        yield from leave_loop()
        job = ReceivedJob(ctx.app, ctx.delivery, ctx.envelope, ctx.worker)
        from celery.worker.task_reporting import report_soft_limit

        report_soft_limit(celery_task, job, ctx.worker, ctx.envelope.timeout)
    record = None if slot is None else slot.record
    if sends_events:
        if record is not None and record.value:
            eventer.hold_for(celery_task.backend, record.key)
        eventer.ended(request["id"], traced, acks_late=celery_task.acks_late)
    if custom_request is not None:
        from celery.worker.custom_requests import report_outcome

        report_outcome(*custom_request, traced)
    additions.is_over = True
    if traced.info is not None:
        # The tracer's own frame refers to the exception. That cycle would keep the arguments.
        traceback_clear(traced.info.retval)
    ending = run.ending(request, traced)
    if isinstance(ending, BaseException):
        raise raisable(ending)
    return ending


def _result_slot(ctx: TaskContext, *, is_observed: bool) -> ResultSlot | None:
    """The slot for a batched result, if batching applies. A worker with one slot writes at once,
    because a task may rely on its predecessor's stored result."""
    engine = cast("EngineBase", ctx.app)
    writer = engine.result_writer
    headers, stores_result = ctx.envelope.headers, ctx.envelope.store_result
    has_result = stores_result or TRANSIENT in headers
    if writer is None or ctx._runtime.offload is not None or not has_result:
        return None
    is_transient = MESSAGE in headers or TRANSIENT in headers
    may_wait = engine.runs_in_parallel and not is_observed
    slot = ResultSlot(writer.shares_server, may_wait, is_transient)
    if not stores_result:
        slot.record = BackendRecord(replaces_job=True)
    return slot


def _reached_soft_limit(ctx: TaskContext, traced: Any) -> bool:
    """Whether a greenlet or a coroutine reached its soft limit. The process pool reports that
    itself, and threads have no limits."""
    if ctx.app.config.pool not in ("eventlet", "gevent") and current_run.get() is None:
        return False
    error = getattr(traced.info, "retval", None)
    return isinstance(error, SoftTimeLimitExceeded) or (ctx.remaining() or 0.0) <= TIMER_SLACK


def run_member(app: Celery, ctx: TaskContext, signature: str, place: dict[str, Any]) -> Replacement:
    """Delegate to a canvas that was added to a group."""
    graph = member_graph(app, signature, place)
    return replacement_by(app, ctx, graph)


def new_tracer(celery_task: Any, worker: str) -> Any:
    """Build the tracer of a task, and keep it as its ``__trace__``."""
    from celery.app.trace import build_tracer  # looked up on each use, because libraries patch it

    celery_task.__trace__ = build_tracer(
        celery_task.name, celery_task, hostname=worker, app=celery_task.app
    )
    return celery_task.__trace__


class TracedRun(msgspec.Struct):
    """One run of a Celery task. ``traced`` is the tracer's `celery.app.trace.trace_ok_t`."""

    ctx: TaskContext
    task: Any
    encoder: ResultEncoder
    additions: WorkflowAdditions
    is_observed: bool
    """Whether an event or a custom ``Request`` reports the end of the run."""
    kept: Any = None
    """The outcome, from the moment at which it is stored and only hooks are left to run."""

    def keep(self, request: dict[str, Any], traced: Any) -> None:
        """Make an outcome stand, even if one of the remaining hooks ends the process or hangs."""
        if self.is_observed and traced.info is None:
            traced = traced._replace(retstr=saferepr(traced.retval, self.task.resultrepr_maxsize))
        self.kept = traced
        send = self.ctx._runtime.keep_outcome
        if send is None:
            return
        from celery.worker.task_reporting import end_message

        try:
            ending = self.ending(request, traced)
            send(self.ctx, ending, end_message(traced) if self.is_observed else b"")
        except Exception:
            logger.exception("Cannot report the outcome of task %s before its hooks", self.ctx.id)

    def outlasts(self, error: Killed | SystemExit) -> bool:
        """Whether a kept outcome stands after this interruption. A revoked task is not retried."""
        if self.kept is None:
            return False
        is_revoked = isinstance(error, Killed) and isinstance(error.cause, errors.JobCancelled)
        return not (is_revoked and self.kept.info is not None and self.kept.info.state == "RETRY")

    def ending(self, request: dict[str, Any], traced: Any) -> Any:
        """The value that the job returns, or the exception that it raises."""
        ctx, additions, outcome = self.ctx, self.additions, traced.info
        if outcome is not None and outcome.state == SUSPENDED:
            return _suspend(self.task.app, ctx, outcome.retval)
        retries = request[PENDING_RETRY]
        if len(retries) > 1 and (unsent := _publish_earlier_retries(ctx, retries)):
            return unsent
        if outcome is not None and outcome.state == "RETRY":
            return retry_ending(ctx, self.task, outcome.retval)
        if request[PENDING_RETRY]:  # retry(throw=False), or the body caught the exception
            return retry_ending(ctx, self.task, request[PENDING_RETRY][-1])
        if outcome is None:
            if traced.runtime is None:  # an error outside the task body
                return _exception_in(traced.retval)
            is_duplicate = PREVIOUS_RESULT in request and request[PREVIOUS_RESULT]
            value = request[PREVIOUS_RESULT][0] if is_duplicate else traced.retval
            encoded = self.encoder.encode(value, [result.as_tuple() for result in additions.trail])
            slot = request[RESULT_SLOT]
            if slot is not None and slot.record is not None:
                encoded = pack(slot.record, encoded)
            if not additions.members and not additions.calls:
                return encoded
            members = (_member_call(ctx, member) for member in additions.members)
            return Extension((*members, *additions.calls), encoded)
        if outcome.state == "REJECTED":
            return rejection(ctx, outcome.retval)
        if outcome.state == "IGNORED":
            graph = getattr(outcome.retval, "graph", None)
            if graph is None:
                return ignored_ending(ctx, self.task, request["id"], additions.waiter_queue)
            return replacement_by(self.task.app, ctx, graph)
        return outcome.retval


def _suspend(app: Celery, ctx: TaskContext, suspension: BaseException) -> Any:
    """The suspension itself. A broker's message is acknowledged instead, once it is a job."""
    if not is_broker_message(app.conf, ctx.envelope):
        return suspension
    ctx.journal = None  # or the executor would suspend the message
    try:
        store_received(app, ctx.envelope)
    except OperationalError as error:
        logger.error("Cannot store task %s for its steps; it will run again: %r", ctx.id, error)
        return errors.ReleaseJob("it was not stored", delay=REPUBLISH_DELAY)
    return Replacement((), NO_JOB_ID)


def replacement_by(app: Celery, ctx: TaskContext, graph: Any) -> Replacement:
    """The engine stores the jobs in the step that settles this one."""
    calls = graph.calls(
        partial(job_named, app, ctx.app),
        ctx.app,
        ctx.envelope.workflow or ctx.id,
        followers=followers_header(ctx.envelope).get(FOLLOWERS),
    )
    if is_only_pickled(app._tasks.get(ctx.envelope.task, app), ctx.envelope):
        calls = without_final_value(calls)
    return Replacement(tuple(calls), graph.end.job)


def _member_call(ctx: TaskContext, member: Member) -> Call[Any]:
    """One job that stands in for a whole canvas and delegates to it, because the engine treats
    every job that extends another as a member of its group."""
    headers = followers_header(ctx.envelope)
    options = Options(id=new_id(), queue=ctx.queue, codec=ctx.envelope.codec, headers=headers)
    return Call(
        ctx.app.tasks[MEMBER_TASK],
        (member.signature, member.place.options()),
        with_=options,
        workflow=ctx.envelope.workflow or ctx.id,
        feeds=True,
    )


def _exception_in(einfo: Any) -> BaseException:
    error = getattr(einfo, "exception", einfo)
    if isinstance(error, ExceptionWithTraceback):
        error = error.exc
    return error if isinstance(error, BaseException) else RuntimeError(str(error))


def retry_ending(
    ctx: TaskContext, celery_task: Any, retry: Any
) -> Replacement | RetryJob | errors.ReleaseJob:
    """Publish the next attempt as a message, once, or return `RetryJob` to have the store keep it.

    Celery has counted the retries already, so the engine's own limit is off.
    """
    if retry.is_published:
        return _published(retry)
    if retry.next_attempt is None and retry.sig is not None and MESSAGE in ctx.envelope.headers:
        announce_retried(celery_task, ctx.worker, retry, partial(_traceback_text, retry))
        return _publish_retry(ctx, retry)
    return RetryJob(
        str(retry),
        delay=_seconds_until(retry.when, ctx.clock.now()),
        error=retry.exc,
        envelope=retry.next_attempt,
        unlimited=True,
    )


def _publish_earlier_retries(ctx: TaskContext, retries: list[Any]) -> errors.ReleaseJob | None:
    """A run may ask for several retries with ``throw=False``, such as one for each item that
    failed. The job continues as the last; the others become tasks of their own, unless all of
    them are the same call."""
    if all(not retry.overrides and _is_same_call(retry, retries[-1]) for retry in retries):
        return None
    for retry in retries[:-1]:
        if not retry.is_published:
            ending = _publish_retry(ctx, retry)
            if isinstance(ending, errors.ReleaseJob):
                return ending
    return None


def _is_same_call(retry: Any, other: Any) -> bool:
    """Compared as pickles, because the copies of an object may not be equal."""
    try:
        first, second = (pickle.dumps((each.sig.args, each.sig.kwargs)) for each in (retry, other))
    except Exception:  # an object's own pickling can raise anything
        return False
    return first == second


def _publish_retry(ctx: TaskContext, retry: Any) -> Replacement | errors.ReleaseJob:
    try:
        with as_messages(), continuing(ctx), requeueable():
            send_retry(retry)
    except EncodeError:
        raise
    except Exception as error:  # each broker's client has errors of its own
        logger.error("Cannot publish the retry of task %s; it will run again: %r", ctx.id, error)
        return errors.ReleaseJob("its retry was not published", delay=REPUBLISH_DELAY)
    retry.is_published = True
    return _published(retry)


def _traceback_text(retry: BaseException) -> str:
    return "".join(format_exception(retry))


def _published(retry: Any) -> Replacement:
    """End an attempt whose retry is a new message."""
    cause = retry.exc if isinstance(retry.exc, BaseException) else RetryJob()
    return Replacement((), NO_JOB_ID, is_retry=True, error_type=type_of(cause))


def _seconds_until(when: float | datetime.datetime | None, now: float) -> float:
    if isinstance(when, datetime.datetime):
        aware = when if when.tzinfo else when.replace(tzinfo=datetime.timezone.utc)
        return max(0.0, aware.timestamp() - now)
    return max(0.0, float(when or 0))


def rejection(ctx: TaskContext, reject: Any) -> RejectJob | RetryJob:
    """The ending of a task that raised `Reject`."""
    if reject.requeue:  # without limit, as in Celery
        envelope = requeued_envelope(ctx)
        return RetryJob("requeued", delay=0.0, error=reject, envelope=envelope, unlimited=True)
    return RejectJob("rejected", error=reject)
