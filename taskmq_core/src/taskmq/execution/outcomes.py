"""Turn a task's result or exception into a settlement.

The hooks `on_success`, `on_failure`, `on_retry` and `on_lost` are chosen here.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq.base.name_advice import advice_for_retry_call
from taskmq.base.task_warnings import FirstWarnings
from taskmq.call import Call, Extension, Replacement
from taskmq.client.capability_checks import check_dynamic_workflows, check_jobs
from taskmq.codec import Payload
from taskmq.errors import (
    ControlSignal,
    EncodeError,
    HardTimeLimit,
    JobCancelled,
    JobSuspended,
    PayloadUnavailable,
    RejectJob,
    ReleaseJob,
    RetryJob,
    TaskmqError,
    WorkerLost,
)
from taskmq.jobs.active_job import without_retries
from taskmq.jobs.deliveries import (
    OUTAGE_DELAY,
    UNDECRYPTABLE,
    CoolDown,
    ParkWithoutKey,
    ReleaseInPlace,
)
from taskmq.jobs.envelope import Envelope, Sealed
from taskmq.jobs.failures import describe, forget_frames, text_of
from taskmq.jobs.ordered_children import as_children
from taskmq.jobs.retry import DEFAULT_RETRY, Retry, policy_of_job
from taskmq.jobs.unstarted_results import LAZY_TYPES, refuse_unstarted
from taskmq.jobs.value_checks import UNANNOTATED_RESULT
from taskmq.records import Failure
from taskmq.states import JobState
from taskmq.tasks.gate_use import GateUse
from taskmq.tasks.result_encoding import encode_result, unstorable
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Nack,
    RetryLater,
    Revoke,
    Settlement,
)
from taskmq.transport.documents.added_jobs import ADDED, with_added_ids
from taskmq.transport.documents.workflow_plans import COLLECT

from .changed_arguments import changed_envelope
from .cool_downs import has_cooled_too_long, released_to_cool
from .task_hooks import call_hook

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.context import TaskContext
    from taskmq.tasks.middleware import Run
    from taskmq.tasks.task import Task

__all__ = [
    "NULL",
    "Killed",
    "OutcomeResolver",
    "reported_error",
    "state_after",
]

logger = logging.getLogger("taskmq.executor")

NULL = Payload("json", b"null")

MAX_LIST_BYTES = 400 << 20
"""The limit for a list of results that were each within theirs. Redis stops at 512 MB."""


class Killed(BaseException):
    """Ends a task in a greenlet. ``except Exception`` does not catch it."""

    def __init__(self, cause: BaseException) -> None:
        super().__init__(str(cause))
        self.cause = cause


class OutcomeResolver:
    """Chooses the settlements of one app's jobs. Thread-safe."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._clock = runtime.clock
        self._codecs = runtime.codecs
        self._warnings = FirstWarnings()
        is_offloaded = runtime.offload is not None and runtime.config.offload_above is not None
        self._max_result_bytes = math.inf if is_offloaded else runtime.config.max_result_bytes

    def on_result(
        self,
        result: Any,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
    ) -> Settlement:
        """The settlement of a task that returned a value, an extension or a replacement."""
        try:
            if type(result) in LAZY_TYPES:
                refuse_unstarted(result, task._taskmq_spec.function)
            if type(result) is Replacement:
                jobs = self._seal(result, envelope)
                return Delegate(delivery, jobs, result.to, result.is_retry, result.error_type)
            spawn: Sequence[Sealed] = ()
            is_extended = False
            if type(result) is Extension:
                is_extended = result.pending is not None  # by the task itself, not by a front end
                spawn, result = self._seal(result, envelope), result.result
            payload = None
            if envelope.feeds:
                payload = self._payload(envelope, task, result, context)
            elif envelope.store_result:
                payload = context.reported_result or self._payload(envelope, task, result, context)
        except PayloadUnavailable as error:  # the added jobs can be stored later
            level = self._warnings.level(envelope.task, "payload_store", self._clock.now())
            logger.log(level, "job %s is deferred: %s", delivery.job_id, error)
            return Defer(delivery, OUTAGE_DELAY, behind=True)
        except EncodeError as error:  # running again would not help
            call_hook(task, "on_failure", context, error)
            return DeadLetter(delivery, "unencodable_result", self._failure_of(error, context))
        finally:
            if context.pending_submits:
                context.end_submits()
        if task._taskmq_spec.hooks:
            call_hook(task, "on_success", context, result)
        ack = Ack(delivery, payload, spawn)
        if is_extended or ADDED in envelope.headers:
            return with_added_ids(ack, envelope, self._runtime.config.keep_arguments)
        return ack

    def on_raise(
        self,
        error: BaseException,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
        run: Run | None = None,
    ) -> Settlement:
        """The settlement of a task that raised. The frames of ``error`` are released, unless
        ``run`` keeps the error for middleware."""
        if context.delayed_hooks:  # the task has returned, but its result could not be offloaded
            context.delayed_hooks.clear()
        if isinstance(error, Killed):
            error = error.cause.with_traceback(error.__traceback__)
        try:
            return self.on_exception(error, delivery, envelope, task, context)
        finally:
            if run is None:
                forget_frames(error)
            else:
                run.error = error

    def on_exception(
        self,
        error: BaseException,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
    ) -> Settlement:
        """Like `on_raise`, but ``error`` keeps its frames."""
        context.end_submits()
        try:
            if isinstance(error, ControlSignal):
                return self._on_signal(error, delivery, envelope, task, context)
            return self._on_error(error, delivery, envelope, task, context)
        except Exception as problem:  # a malformed signal, or a retry policy that raised
            call_hook(task, "on_failure", context, problem)
            return DeadLetter(delivery, "error", self._failure_of(problem, context))

    def after_run(self, run: Run, settlement: Settlement, state: JobState | None = None) -> None:
        """Tell the middleware how an attempt ended, then release the frames of its error."""
        raised = run.error
        run.error = reported_error(run, settlement)
        self._runtime.middleware.after_run(run, state or state_after(settlement))
        for error in (raised, run.error):
            if error is not None:
                forget_frames(error)

    def _on_signal(
        self,
        signal: ControlSignal,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
    ) -> Settlement:
        if isinstance(signal, RetryJob):
            return self._on_retry(signal, delivery, envelope, task, context)
        if isinstance(signal, JobSuspended):
            return Defer(delivery, signal.delay, suspends=True)
        if isinstance(signal, JobCancelled):
            return Revoke(delivery)
        if isinstance(signal, ParkWithoutKey):
            park_ttl = self._runtime.config.park_ttl
            return Defer(delivery, signal.delay, UNDECRYPTABLE, park_ttl, behind=True)
        if isinstance(signal, CoolDown):
            use = context.gate_use = context.gate_use or GateUse()
            use.wait = signal.delay
            if not has_cooled_too_long(context, signal.delay):
                return released_to_cool(delivery, envelope)
            gave_up = TaskmqError(f"it has cooled down {delivery.yields:,} times, and asks again")
            call_hook(task, "on_failure", context, gave_up)
            return DeadLetter(delivery, "cool_down", describe(gave_up))
        if isinstance(signal, ReleaseJob):
            return Defer(delivery, signal.delay, behind=not isinstance(signal, ReleaseInPlace))
        given = signal.reason if isinstance(signal, RejectJob) else None
        reason = text_of(given or "rejected")
        cause = _cause_of(signal)
        call_hook(task, "on_failure", context, cause)
        return DeadLetter(delivery, reason, self._failure_of(cause, context))

    def _on_retry(
        self,
        signal: RetryJob,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
    ) -> Settlement:
        policy = _retry_of(task, envelope) or DEFAULT_RETRY
        delay = policy.delay_after(delivery.attempt, None)
        if signal.unlimited:
            delay = signal.delay or 0.0
        elif delay is not None and signal.delay is not None:
            delay = signal.delay
        cause = _cause_of(signal)
        if delay is None or (envelope.ack == "on_completion" and not signal.unlimited):
            call_hook(task, "on_failure", context, cause)
            return DeadLetter(delivery, "max_attempts", self._failure_of(cause, context))
        changed = signal.envelope or changed_envelope(task, context)
        call_hook(task, "on_retry", context, signal.error)
        return RetryLater(delivery, delay, self._failure_of(cause, context), changed)

    def _on_error(
        self,
        error: BaseException,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
    ) -> Settlement:
        policy, attempt = _retry_of(task, envelope), delivery.attempt
        if isinstance(error, HardTimeLimit) and not self._runtime.config.retry_hard_timeouts:
            policy = None
        failure = self._failure_of(error, context)
        if type(error) is TypeError and self._runtime.front_end.explains_mistakes:
            failure = replace(failure, message=failure.message + advice_for_retry_call(error))
        if isinstance(error, task.policy.throws):
            failure = replace(failure, expected=True)
        delay = policy.delay_after(attempt, error) if policy else None
        if delay is None or envelope.ack == "on_completion":
            call_hook(task, "on_failure", context, error)
            is_last = envelope.ack == "on_completion" or (policy and policy.is_last(attempt))
            reason = "max_attempts" if is_last and policy and policy.covers(error) else "error"
            return DeadLetter(delivery, reason, failure)
        changed = changed_envelope(task, context)
        call_hook(task, "on_retry", context, error)
        return RetryLater(delivery, delay, failure, changed)

    def on_loss(
        self,
        error: WorkerLost,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
    ) -> tuple[Settlement, JobState | None]:
        """The settlement of a job whose process died. For a `Nack`, also the state that the store
        will give the job."""
        call_hook(task, "on_lost", context, error)
        redelivers = task.policy.redeliver_on_crash
        if not (self._runtime.config.redeliver_on_crash if redelivers is None else redelivers):
            call_hook(task, "on_failure", context, error)
            return DeadLetter(delivery, "worker_lost", self._failure_of(error, context)), None
        settlement = Nack(delivery, detail=str(error))
        if envelope.ack != "on_receipt" and delivery.reclaims + 1 < envelope.max_deliveries:
            return settlement, JobState.QUEUED
        call_hook(task, "on_failure", context, error)
        return replace(settlement, has_called_hook=True), JobState.FAILED

    def _failure_of(self, error: BaseException, context: TaskContext) -> Failure:
        failure = self._runtime.front_end.failure_of(error, context.envelope)
        if not (context.failures_read or context.delivery.losses):
            return failure
        from .run_secrets import without_other_secrets  # most jobs never need it

        return without_other_secrets(failure, context)

    def _seal(self, added: Replacement | Extension, parent: Envelope) -> list[Sealed]:
        """Seal the jobs that a task adds to its workflow. Raises `EncodeError` and
        `PayloadUnavailable`. Queue capacity is ignored: a worker that waited for room could
        deadlock."""
        runtime = self._runtime
        pending = added.pending or runtime.middleware.pending(runtime.before_submit(added.calls))
        try:
            sealed = self._seal_accepted(pending.calls)
        except BaseException as error:
            pending.refuse(error)
            raise
        pending.accept(each.envelope.id for each in sealed)
        return as_children(parent, sealed, is_awaited=isinstance(added, Replacement))

    @without_retries()
    def _seal_accepted(self, calls: Sequence[Call[Any]]) -> list[Sealed]:
        now, runtime = self._clock.now(), self._runtime
        try:
            capabilities = runtime.capabilities
            if capabilities is not None:
                check_dynamic_workflows(runtime.store_name, capabilities)
            sealed = [runtime.seal(call, now) for call in calls]
            if capabilities is not None:
                check_jobs(sealed, runtime.store_name, capabilities)
            return [Sealed(each.envelope, each.data) for each in sealed]
        except PayloadUnavailable:
            raise
        except TaskmqError as error:
            raise EncodeError(str(error)) from error

    def _payload(
        self, envelope: Envelope, task: Task[..., Any], result: Any, context: TaskContext
    ) -> Payload:
        """The work is done, so a result that cannot be stored is an error only for its readers."""
        if result is None:
            return NULL
        limit = self._max_result_bytes
        if task.name == COLLECT:
            limit = max(limit, MAX_LIST_BYTES)
        try:
            payload = self._encode(envelope, task, result)
        except Exception as error:  # also from a value's own methods
            problem = text_of(error)
        else:
            if len(payload.data) <= limit:
                return payload
            problem = (
                f"it is {len(payload.data):,} bytes, over the limit of {limit:,} (max_result_bytes)"
                "; return a reference to the data, or set payload_store and offload_above"
            )
        reason = f"the result of {task.name} was not stored: {problem}"
        if type(result) is Payload:  # of a Celery task, whose result backend waits for an outcome
            raise EncodeError(reason)
        reason = self._runtime.masked(reason, envelope, context.delivery, "error")
        level = self._warnings.level(task.name, "unstorable_result", self._clock.now())
        logger.log(level, "job %s succeeded, but %s", envelope.id, reason)
        return unstorable(reason)

    def _encode(self, envelope: Envelope, task: Task[..., Any], result: Any) -> Payload:
        codecs, front_end = self._codecs, self._runtime.front_end
        if type(result) is Payload:  # the task has encoded it
            if type(result.data) is not bytes or not _is_codec_name(result.codec):
                raise EncodeError("a Payload needs the name of a codec, and bytes")
            return result
        if front_end.eager_result_codec is not None and self._runtime.is_eager:
            return codecs.encode(result, front_end.eager_result_codec)
        check = task._taskmq_spec.result_check or UNANNOTATED_RESULT
        try:
            return encode_result(
                result, codecs, front_end, check, envelope.codec, is_input=envelope.feeds
            )
        except EncodeError:
            if (plain := front_end.plain_result(result)) is None:
                raise
            return codecs.encode(plain, envelope.codec)


def _is_codec_name(name: object) -> bool:
    return type(name) is str and name.isprintable() and name != ""


def _cause_of(signal: ControlSignal) -> BaseException:
    error = getattr(signal, "error", None)
    return error if isinstance(error, BaseException) else signal


def reported_error(run: Run, settlement: Settlement) -> BaseException | None:
    """The error of an attempt, as middleware gets it."""
    if isinstance(run.error, ControlSignal):
        return _cause_of(run.error)
    if run.error is None and isinstance(settlement, DeadLetter):  # its result was refused
        return EncodeError(settlement.failure.message)
    return run.error


def state_after(settlement: Settlement) -> JobState:
    if isinstance(settlement, Ack):
        return JobState.SUCCEEDED
    if isinstance(settlement, Delegate):
        return JobState.WAITING
    if isinstance(settlement, RetryLater):
        return JobState.RETRYING
    if isinstance(settlement, DeadLetter):
        return JobState.FAILED
    if isinstance(settlement, Revoke):
        return JobState.REVOKED
    return JobState.QUEUED


def _retry_of(task: Task[..., Any], envelope: Envelope) -> Retry | None:
    """The retry policy of one job."""
    return policy_of_job(task.policy.retry, envelope.max_attempts)
