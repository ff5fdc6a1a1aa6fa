"""Run one engine job as a Celery task, and return its outcome to the engine.

`job_steps` is the engine's task for every Celery task. It runs the body through Celery's tracer,
and converts the outcome to the engine's terms:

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
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from billiard.einfo import ExceptionWithTraceback
from billiard.exceptions import SoftTimeLimitExceeded
from kombu.exceptions import EncodeError, OperationalError

from celery._bridge.engine import job_named
from celery._bridge.execution.callbacks import call_errbacks_of
from celery._bridge.execution.coroutines import Steps, current_run, raisable
from celery._bridge.execution.replacing import member_graph
from celery._bridge.publishing.route import as_messages
from celery._bridge.publishing.stored_messages import next_attempt, store_received
from celery._bridge.results.meta import upstream_error
from celery._bridge.steps.suspension import SUSPENDED, is_broker_message
from celery.app.trace import traceback_clear
from celery.exceptions import Reject
from taskmq import TaskContext, errors
from taskmq.call import Call, Extension, Options, Replacement
from taskmq.codec import Payload
from taskmq.envelope import Sealed
from taskmq.errors import RejectJob, RetryJob
from taskmq.model.failures import type_of
from taskmq.model.ids import new_id
from taskmq.states import JobState
from taskmq_celery.codec import codec_name
from taskmq_celery.execution import backend_record
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import request_dict
from taskmq_celery.execution.request_state import (
    ADDITIONS,
    CHECK_RESULT,
    EXITS,
    PENDING_RETRY,
    PREVIOUS_RESULT,
    RESULT_SLOT,
    SUCCESSORS,
    TRAIL,
    ResultSlot,
)
from taskmq_celery.execution.result_encoding import ResultEncoder
from taskmq_celery.graph import Graph
from taskmq_celery.message import (
    BODY,
    LINKS,
    MEMBER_TASK,
    MESSAGE,
    NEXT,
    NO_JOB_ID,
    Member,
    WorkflowAdditions,
    requeued_envelope,
    retry_envelope,
)
from taskmq_celery.wire.mode import wire_of

from .successors import Successors

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["MEMBER_TASK", "call_unreached", "job_steps", "run_member"]

logger = logging.getLogger("celery.worker.request")

TIMER_SLACK = 0.01
"""The pool starts a time limit slightly before the job's context does."""
REPUBLISH_DELAY = 5.0

REQUEST = "celery.worker.request:Request"
"""The default of ``Task.Request``."""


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
    trace = celery_task.__trace__ or _tracer(celery_task, ctx.worker)
    call_in_pool = celery_task.app._pool_callers.get(ctx.worker)
    if call_in_pool is not None and not is_suspendable:
        trace = partial(call_in_pool, trace)
    request = request_dict(celery_task.app.conf, ctx.envelope, ctx.delivery, ctx.worker)
    if BODY in ctx.envelope.headers:
        args, kwargs = request["args"], request["kwargs"]
    if NEXT in ctx.envelope.headers or LINKS in ctx.envelope.headers:
        request[SUCCESSORS] = Successors(celery_task.app, ctx)
        del request["chain"], request["callbacks"]  # loaded on first use
    request[EXITS] = exits
    done: list[Any] = []
    if request["delivery_info"]["redelivered"]:
        request[PREVIOUS_RESULT] = done
    if request["ignore_result"] is None:  # sent by name, without the option
        request["ignore_result"] = bool(celery_task.ignore_result)
    encoder = ResultEncoder(ctx, ignored=request["ignore_result"])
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
    if sends_events:
        eventer.emit("task-started", uuid=request["id"])
    try:
        if is_suspendable:
            traced = yield from trace.__self__.steps(request["id"], list(args), kwargs, request)
        else:
            traced = trace(request["id"], list(args), kwargs, request)
    except Reject as reject:  # raised by a hook, or by deduplication
        raise _rejection(ctx, reject) from reject
    if ctx.envelope.timeout and _reached_soft_limit(ctx, traced):
        job = ReceivedJob(ctx.app, ctx.delivery, ctx.envelope, ctx.worker)
        from celery.worker.task_reporting import report_soft_limit

        report_soft_limit(celery_task, job, ctx.worker, ctx.envelope.timeout)
    record = None if slot is None else slot.record
    if sends_events:
        if record is not None and record.value:
            eventer.hold_for(celery_task.backend, record.key)
        eventer.ended(request["id"], traced, acked=celery_task.acks_late is False)
    if custom_request is not None:
        from celery.worker.custom_requests import report_outcome

        report_outcome(*custom_request, traced)
    additions.is_over = True
    outcome = traced.info
    if outcome is not None:
        # The tracer's own frame refers to the exception. That cycle would keep the arguments.
        traceback_clear(outcome.retval)
    if outcome is not None and outcome.state == SUSPENDED:
        return _suspend(celery_task.app, ctx, outcome.retval)
    if outcome is not None and outcome.state == "RETRY":
        return _retry(ctx, celery_task, outcome.retval)
    if request[PENDING_RETRY]:  # retry(throw=False), or the body caught the exception
        return _retry(ctx, celery_task, request[PENDING_RETRY][-1])
    if outcome is None:
        if traced.runtime is None:  # an error outside the task body
            raise raisable(_exception_in(traced.retval))
        children = [result.as_tuple() for result in additions.trail]
        encoded = encoder.encode(done[0] if done else traced.retval, children)
        return _extended(
            ctx, additions, encoded if record is None else backend_record.pack(record, encoded)
        )
    if outcome.state == "REJECTED":
        raise _rejection(ctx, outcome.retval)
    if outcome.state == "IGNORED":
        graph = getattr(outcome.retval, "graph", None)
        if graph is None:
            return Replacement((), NO_JOB_ID)
        return _replacement(ctx, celery_task, graph)
    raise raisable(outcome.retval)


def _suspend(app: Celery, ctx: TaskContext, suspension: BaseException) -> Replacement:
    """Raise the suspension. A broker's message is acknowledged instead, once it is a job."""
    if not is_broker_message(app.conf, ctx.envelope):
        raise suspension
    ctx.journal = None  # or the executor would suspend the message
    try:
        store_received(app, ctx.envelope)
    except OperationalError as error:
        logger.error("Cannot store task %s for its steps; it will run again: %r", ctx.id, error)
        raise errors.ReleaseJob("it was not stored", delay=REPUBLISH_DELAY) from error
    return Replacement((), NO_JOB_ID)


def _result_slot(ctx: TaskContext, *, is_observed: bool) -> ResultSlot | None:
    """The slot for a batched result, if batching applies. A worker with one slot writes at once,
    because a task may rely on its predecessor's stored result."""
    engine: Any = ctx.app
    writer = getattr(engine, "result_writer", None)
    if writer is None or engine.offload is not None or not ctx.envelope.store_result:
        return None
    return ResultSlot(writer.shares_server, engine.runs_in_parallel and not is_observed)


def _reached_soft_limit(ctx: TaskContext, traced: Any) -> bool:
    """Whether a greenlet or a coroutine reached its soft limit. The process pool reports that
    itself, and threads have no limits."""
    if ctx.app.config.pool not in ("eventlet", "gevent") and current_run.get() is None:
        return False
    error = getattr(traced.info, "retval", None)
    return isinstance(error, SoftTimeLimitExceeded) or (ctx.remaining() or 0.0) <= TIMER_SLACK


def _replacement(ctx: TaskContext, celery_task: Any, graph: Any) -> Replacement:
    """The engine stores the jobs in the step that settles this one."""
    calls = _calls_of(celery_task.app, ctx, graph)
    return Replacement(tuple(calls), graph.end.job)


def _calls_of(app: Celery, ctx: TaskContext, graph: Graph) -> list[Call[Any]]:
    return graph.calls(partial(job_named, app, ctx.app), ctx.app, ctx.envelope.workflow or ctx.id)


def _extended(ctx: TaskContext, additions: WorkflowAdditions, encoded: Payload | None) -> Any:
    """The result of a task, with the jobs that it has added to its workflow."""
    if not additions.members and not additions.calls:
        return encoded
    members = (_member_call(ctx, member) for member in additions.members)
    return Extension((*members, *additions.calls), encoded)


def _member_call(ctx: TaskContext, member: Member) -> Call[Any]:
    """One job that stands in for a whole canvas and delegates to it, because the engine treats
    every job that extends another as a member of its group."""
    options = Options(id=new_id(), queue=ctx.queue, codec=codec_name("json"))
    return Call(
        ctx.app.tasks[MEMBER_TASK],
        (member.signature, member.place.options()),
        with_=options,
        workflow=ctx.envelope.workflow or ctx.id,
        feeds=True,
    )


def run_member(app: Celery, ctx: TaskContext, signature: str, place: dict[str, Any]) -> Replacement:
    """Delegate to a canvas that was added to a group."""
    graph = member_graph(app, signature, place)
    calls = _calls_of(app, ctx, graph)
    return Replacement(tuple(calls), graph.end.job)


def call_unreached(
    app: Celery,
    ctx: TaskContext,
    request: dict[str, Any],
    before: list[str],
    joins: int,
    shared_errbacks: Mapping[str, Sequence[int]],
) -> None:
    """Call the error callbacks of a task that could not run because the group before it failed.

    Nothing is called if the group never started: the failed job in ``before`` has called them
    already. Nothing is called either if a task was ignored and none failed.

    ``shared_errbacks`` maps the body of each chord inside the group to the indexes of the
    callbacks that it shares. If all lost jobs are such bodies that never ran, they call the shared
    callbacks, and this function skips them. For a replaced body, its replacement counts.
    """
    losses = ctx.delivery.losses or {}
    if any(job in losses for job in before):
        return
    error = upstream_error(app, list(losses), joins)
    if error is not None:
        called = [
            set(shared_errbacks[job])
            if job in shared_errbacks and _never_ran(ctx, job)
            else set[int]()
            for job in losses
        ]
        if done := set.intersection(*called) if called else None:
            left = [each for n, each in enumerate(request["errbacks"]) if n not in done]
            request = {**request, "errbacks": left}
        call_errbacks_of(app, request, error)


def _never_ran(ctx: TaskContext, job: str) -> bool:
    """Whether a job, or the job that it delegated to, was skipped."""
    (found,) = ctx.app.transport.get([job])
    while found is not None and found.delegated_to is not None:
        (found,) = ctx.app.transport.get([found.delegated_to])
    return found is not None and found.state is JobState.SKIPPED


def _tracer(celery_task: Any, worker: str) -> Any:
    from celery.app.trace import build_tracer  # looked up on each use, because libraries patch it

    celery_task.__trace__ = build_tracer(
        celery_task.name, celery_task, hostname=worker, app=celery_task.app
    )
    return celery_task.__trace__


def _exception_in(einfo: Any) -> BaseException:
    error = getattr(einfo, "exception", einfo)
    if isinstance(error, ExceptionWithTraceback):
        error = error.exc
    return error if isinstance(error, BaseException) else RuntimeError(str(error))


def _retry(ctx: TaskContext, celery_task: Any, retry: Any) -> Replacement:
    """Publish the next attempt as a message, or raise `RetryJob` to have the store keep it.

    Celery has counted the retries already, so the engine's own limit is off.
    """
    if getattr(retry, "is_published", False):
        return _published(retry)
    app, is_message = celery_task.app, MESSAGE in ctx.envelope.headers and retry.sig is not None
    envelope: Sealed | None
    if getattr(retry, "next_attempt", None):
        envelope = next_attempt(app, ctx, *retry.next_attempt)
    elif is_message and (getattr(retry.sig, "retry_changes", None) or wire_of(app).canvases):
        _publish_retry(ctx, retry.sig)
        return _published(retry)
    else:
        envelope = retry_envelope(ctx, celery_task, retry)
    raise RetryJob(
        str(retry),
        delay=_seconds_until(retry.when, ctx.clock.now()),
        error=retry.exc,
        envelope=envelope,
        unlimited=True,
    )


def _publish_retry(ctx: TaskContext, signature: Any) -> None:
    try:
        with as_messages():
            signature.apply_async()
    except EncodeError:
        raise
    except Exception as error:  # each broker's client has errors of its own
        logger.error("Cannot publish the retry of task %s; it will run again: %r", ctx.id, error)
        raise errors.ReleaseJob("its retry was not published", delay=REPUBLISH_DELAY) from error


def _published(retry: Any) -> Replacement:
    """End an attempt whose retry is a new message."""
    cause = retry.exc if isinstance(retry.exc, BaseException) else RetryJob()
    return Replacement((), NO_JOB_ID, is_retry=True, error_type=type_of(cause))


def _seconds_until(when: float | datetime.datetime | None, now: float) -> float:
    if isinstance(when, datetime.datetime):
        aware = when if when.tzinfo else when.replace(tzinfo=datetime.timezone.utc)
        return max(0.0, aware.timestamp() - now)
    return max(0.0, float(when or 0))


def _rejection(ctx: TaskContext, reject: Any) -> RejectJob | RetryJob:
    if reject.requeue:  # without limit, as in Celery
        envelope = requeued_envelope(ctx)
        return RetryJob("requeued", delay=0.0, error=reject, envelope=envelope, unlimited=True)
    return RejectJob("rejected", error=reject)
