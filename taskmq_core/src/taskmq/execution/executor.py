"""Run one delivery: decode it, check it, call the task and return a settlement.

Every possible ending is a returned value, so pools, eager mode and tests share one code path.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, TypeGuard, TypeVar

import msgspec

from taskmq.context import CoroutineContext, TaskContext, active_context
from taskmq.envelope import Envelope, load
from taskmq.errors import (
    DecodeError,
    DecryptionError,
    Interrupted,
    JobCancelled,
    MalformedEnvelope,
    PayloadLost,
    PayloadUnavailable,
    StoreFull,
    TaskmqError,
    TransportError,
    TransportUnavailable,
    UnknownTask,
    UnsupportedVersion,
    WorkerLost,
)
from taskmq.events import (
    JobDeferred,
    JobFailed,
    JobStarted,
)
from taskmq.middleware import Run
from taskmq.model.deliveries import UNDECRYPTABLE
from taskmq.model.dependency_inputs import inject, require_decrypted
from taskmq.model.documents import job_kind
from taskmq.model.failures import describe
from taskmq.model.options import FROM_READY
from taskmq.model.payload_references import OFFLOADED
from taskmq.states import JobState
from taskmq.support.to_thread import in_thread
from taskmq.tasks import Task
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delivery,
    Expire,
    Nack,
    Settlement,
)

from .dedup import Dedup, skipped
from .dual_task import DualTask, Interrupter
from .injected_calls import await_injected, call_injected
from .job_events import JobEvents
from .log_interception import intercept_records
from .outcomes import OUTAGE_DELAY, OutcomeResolver, call_delayed_hooks, call_hook, state_after

if TYPE_CHECKING:
    from taskmq.app import App

__all__ = [
    "Attempt",
    "Executor",
    "Interrupter",
    "Outcome",
    "internal_error_outcome",
    "never_ran",
    "park_delay",
    "run_one",
    "runs_on_loop",
]

T = TypeVar("T")
C = TypeVar("C", bound=TaskContext)

logger = logging.getLogger("taskmq.executor")

UNRUNNABLE: dict[str, Exception] = {
    "unsupported_version": UnsupportedVersion("no worker here reads envelopes of its version"),
    "unknown_task": UnknownTask("no worker here has that task"),
    "undecodable_arguments": DecodeError("no worker here could decode its arguments"),
    UNDECRYPTABLE: DecryptionError("no worker here has its encryption key, or it is damaged"),
    "arguments_do_not_fit": TypeError("its arguments fit the task of no worker here"),
}
"""The reasons for parking a job, and the failure that is stored if it stays parked too long."""
MIN_PARK_DELAY, MAX_PARK_DELAY = 1.0, 30.0
PARK_DELAY_DIVISOR = 10


class Outcome(msgspec.Struct, frozen=True, gc=False):
    """How a delivery ended. ``runtime`` is the seconds spent in the task; 0 if it never ran."""

    settlement: Settlement
    runtime: float = 0.0
    envelope: Envelope | None = None
    """The decoded envelope, if the task ran in this process."""


class Attempt(msgspec.Struct):
    """A delivery that can be run: its task is known here and its arguments fit."""

    delivery: Delivery
    envelope: Envelope
    task: Task[..., Any]
    args: Sequence[Any]
    kwargs: dict[str, Any]


def runs_on_loop(task: Task[..., Any]) -> TypeGuard[DualTask]:
    """Whether the asyncio pool awaits a task that is not ``async def``."""
    return isinstance(task, DualTask) and task.is_awaitable


class Executor:
    """Runs deliveries of one app on behalf of one worker. Safe to use from several threads.

    `execute` is `admit` followed by `run`. Inside an event loop, use `run_async` for an ``async
    def`` task. `run` executes such a task on `App.host_loop`, or in a new event loop. The two are
    otherwise equivalent.

    ``extend`` renews one lease at a task's request. ``running`` maps job ids to the contexts of
    running jobs, so that the worker can cancel them. ``interrupt`` wraps the body of a task that
    has a ``timeout`` (seconds), and raises an exception in it when that expires.
    """

    def __init__(
        self,
        app: App,
        *,
        worker: str = "",
        extend: Callable[[Delivery], bool] | None = None,
        interrupt: Callable[[float], AbstractContextManager[None]] | None = None,
        dedup: Dedup | None = None,
    ) -> None:
        self.running: dict[str, TaskContext] = {}
        self.loop_time_left: Callable[[], float] = float
        self.is_stopping: Callable[[], bool] = bool
        """Tells tasks whether the worker is shutting down. The worker replaces it."""
        self.on_start: Callable[[str], None] | None = None
        """Called with the task's name when an attempt begins."""
        self.check_time_limits: Callable[[TaskContext, float], None] = lambda context, runtime: None
        """Called with the runtime of a run in a thread that may have exceeded a time limit."""
        self._app = app
        self._worker = worker
        self._extend = extend
        self._interrupt = interrupt
        self._clock = app.clock
        self._find = app.tasks.find
        self._codecs = app.codecs
        self._outcomes = OutcomeResolver(app)
        self._emitter = app.emitter
        self._events = JobEvents(app, worker)
        self._middleware = app.middleware
        self._offload = app.offload
        self._publisher = app._outcome_publisher
        self._dedup = dedup or Dedup(app, lease=app.config.lease)
        self._park_ttl = app.config.park_ttl
        if app._masks_logs:
            intercept_records()

    def execute(self, delivery: Delivery) -> Outcome:
        """Run one delivery to completion.

        Errors of the task or the message are never raised, except ``KeyboardInterrupt``. Context
        variables that the job sets are discarded afterwards, unless its task has
        `Task.shares_context`.
        """
        return self._admit(delivery, self._run)

    def admit(self, delivery: Delivery) -> Attempt | Outcome:
        """Decode and check a delivery. Return an `Attempt`, or the `Outcome` if it cannot run."""
        return self._admit(delivery, Attempt)

    def run(self, attempt: Attempt) -> Outcome:
        """Run the task in this thread. Raises as `execute` does."""
        return self._run(
            attempt.delivery, attempt.envelope, attempt.task, attempt.args, attempt.kwargs
        )

    def _admit(self, delivery: Delivery, then: Callable[..., T]) -> T | Outcome:
        """Call ``then`` with the fields of an `Attempt`, so the hot path need not allocate one."""
        if "sentry_sdk" in sys.modules:  # saves most programs a call
            self._app.detect_sentry()
        try:
            envelope = load(delivery.envelope)
        except MalformedEnvelope as error:
            self._events.dropped(delivery, "malformed")
            return Outcome(DeadLetter(delivery, "malformed", describe(error)))
        except UnsupportedVersion:
            return self._park(delivery, "unsupported_version")
        if envelope.unique is not None:
            from .merged_expiry import with_stored_expiry  # most workers have no unique tasks

            envelope = with_stored_expiry(self._app, envelope)
        if envelope.expires_at is not None and self._has_expired(delivery, envelope.expires_at):
            self._events.dropped(delivery, "expired", envelope)
            return Outcome(Expire(delivery))
        if (
            envelope.after
            and envelope.headers
            and (outcome := self._check_times(delivery, envelope))
        ):
            return outcome
        task = self._find(envelope.task) if self._app.foreign is None else self._task_of(envelope)
        if task is None:
            return self._park(delivery, "unknown_task", envelope)
        try:
            if envelope.codec == OFFLOADED:
                envelope = self._app.fetch(envelope)
            args: Sequence[Any]
            args, kwargs = self._app.arguments_of(envelope)
            if envelope.after:
                require_decrypted(delivery)
                args, kwargs = inject(delivery, envelope, self._codecs.decode, args, kwargs)
            if task._taskmq_spec.converter is not None:
                args, kwargs = task._taskmq_spec.converter(args, kwargs)
            if task._taskmq_spec.plain_converter is not None:
                args, kwargs = task._taskmq_spec.plain_converter(args, kwargs)
            if (
                task._taskmq_spec.hooks
                or task._taskmq_spec.injection
                or self._middleware.wraps_runs
            ):
                task._taskmq_spec.check(args, kwargs)
        except PayloadLost as error:
            self._events.dropped(delivery, error.reason, envelope)
            return Outcome(DeadLetter(delivery, error.reason, describe(error)))
        except PayloadUnavailable as error:
            return self._defer_for_outage(delivery, envelope, error)
        except DecodeError as error:
            if delivery.parked_at is None:
                text = str(error)
                if not isinstance(error, DecryptionError):
                    text = self._app._masked(text, envelope, delivery, "error")
                logger.warning("job %s of %s cannot run: %s", envelope.id, envelope.task, text)
            if isinstance(error, DecryptionError):
                return self._park(delivery, UNDECRYPTABLE, envelope)
            return self._park(delivery, "undecodable_arguments", envelope)
        except TypeError:
            return self._park(delivery, "arguments_do_not_fit", envelope)
        if then is Attempt or task._taskmq_spec.shares_context:
            return then(delivery, envelope, task, args, kwargs)
        return copy_context().run(then, delivery, envelope, task, args, kwargs)

    def _check_times(self, delivery: Delivery, envelope: Envelope) -> Outcome | None:
        """The outcome of a job that has to wait after its dependencies, or has waited too long."""
        if envelope.headers.keys().isdisjoint(FROM_READY.values()):
            return None
        from .ready_times import before_first_run  # only converted apps have such jobs

        try:
            store = None if self._app.capabilities is None else self._app.transport
            settlement = before_first_run(delivery, envelope, store, self._clock.now())
        except TransportError as error:
            return self._defer_for_outage(delivery, envelope, error)
        if isinstance(settlement, Expire):
            self._events.dropped(delivery, "expired", envelope)
        return None if settlement is None else Outcome(settlement)

    def _has_expired(self, delivery: Delivery, expires_at: float) -> bool:
        """The store has removed the expiry of a job that has recorded a step."""
        if self._clock.now() < expires_at:
            return False
        capabilities = self._app.capabilities
        if capabilities is None or not capabilities.steps:
            return True
        try:
            return not self._app.transport.documents(job_kind(delivery.job_id))
        except TransportError:
            return delivery.deliveries == 1

    def _task_of(self, envelope: Envelope) -> Task[..., Any] | None:
        foreign = self._app.foreign
        return (foreign and foreign.task_for(envelope)) or self._find(envelope.task)

    def settlement_for(self, context: TaskContext, ending: object) -> Settlement:
        """The settlement of a job that returns ``ending``, or raises it if it is an exception."""
        delivery, envelope = context.delivery, context.envelope
        task = self._task_of(envelope) or self._app.tasks[envelope.task]
        if isinstance(ending, BaseException):
            return self._outcomes.on_exception(ending, delivery, envelope, task, context)
        settlement = self._outcomes.on_result(ending, delivery, envelope, task, context)
        return self._offload_result(settlement, envelope)

    def recover(self, delivery: Delivery, cause: BaseException, since: float) -> Settlement | None:
        """The settlement that `App.recover_outcome` gives a run whose process ended, if any."""
        try:
            envelope = load(delivery.envelope)
        except (MalformedEnvelope, UnsupportedVersion):
            return None
        if self._task_of(envelope) is None:
            return None
        context = TaskContext(self._app, delivery, envelope, worker=self._worker, clock=self._clock)
        ending = self._app.recover_outcome(context, cause, since)
        return None if ending is None else self.settlement_for(context, ending)

    def conclude(
        self,
        delivery: Delivery,
        cause: Interrupted | JobCancelled,
        runtime: float,
        kept: Settlement | None = None,
    ) -> Outcome:
        """The outcome of a run whose process ended. The task's hooks are called here instead.
        ``kept`` is its settlement, if that is known from ``App.keep_outcome`` or `recover`."""
        try:
            envelope = load(delivery.envelope)
        except (MalformedEnvelope, UnsupportedVersion):
            return Outcome(Nack(delivery, detail=str(cause)), runtime)
        task = self._task_of(envelope)
        if task is None:
            return Outcome(Nack(delivery, detail=str(cause)), runtime)
        if isinstance(cause, WorkerLost) and 0 < delivery.reclaims >= envelope.max_deliveries - 1:
            delivery = self._with_current_reclaims(delivery)
        context = TaskContext(self._app, delivery, envelope, worker=self._worker, clock=self._clock)
        self._app.detect_sentry()
        run = None
        if self._delay_hooks(task, context) or self._middleware.wraps_runs:
            run = Run(context, task, [], {}, error=cause, killed=True)
            with suppress(TaskmqError):
                run.args, run.kwargs = context.arguments
            if task._taskmq_spec.hooks:
                context.call_with_variables(self._middleware.recover_variables, run, cause)
        state: JobState | None = None
        if kept is not None:
            settlement = kept
        elif isinstance(cause, WorkerLost):
            settlement, state = self._outcomes.on_loss(cause, delivery, envelope, task, context)
        else:
            settlement = self._outcomes.on_raise(cause, delivery, envelope, task, context)
        self._publish(run, settlement)
        call_hook(task, "after_return", context, state or state_after(settlement))
        if run is not None:
            self._outcomes.after_run(run, settlement, state)
        if self._emitter.active:
            self._events.settled(settlement, delivery, envelope, runtime, reason="revoked")
            if state is not None:  # the process was lost, so `settled` emitted no failure
                self._events.emit(
                    JobFailed,
                    delivery,
                    envelope,
                    attempt=delivery.attempt,
                    runtime=runtime,
                    error_type=f"{type(cause).__module__}.{type(cause).__qualname__}",
                    error=str(cause),
                    will_retry=state is JobState.QUEUED,
                )
        return Outcome(settlement, runtime)

    def _with_current_reclaims(self, delivery: Delivery) -> Delivery:
        """A recorded step has reset the count in the store, which decides whether the job fails."""
        capabilities = self._app.capabilities
        if capabilities is not None and capabilities.steps:
            with suppress(TransportError):
                (job,) = self._app.transport.get([delivery.job_id])
                if job is not None and job.reclaims < delivery.reclaims:
                    return msgspec.structs.replace(delivery, reclaims=job.reclaims)
        return delivery

    # -- the task ----------------------------------------------------------------------------

    def _run(
        self,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        args: Sequence[Any],
        kwargs: dict[str, Any],
    ) -> Outcome:
        if envelope.dedup is not None:
            refused = self._claim(delivery, envelope)
            if refused is not None:
                return refused
        context = self._begin(TaskContext, delivery, envelope)
        is_wrapped = self._middleware.wraps_runs and not task._taskmq_spec.applies_middleware
        if self._publisher is not None and (is_wrapped or task._taskmq_spec.hooks):
            is_wrapped |= self._delay_hooks(task, context)
        run = Run(context, task, list(args), dict(kwargs)) if is_wrapped else None
        token = active_context.set(context)
        started = self._clock.monotonic()
        try:
            if task._taskmq_spec.hooks:
                _call_before_start(task, context)
            if run is not None:
                around = (
                    self._middleware.arun if task._taskmq_spec.is_async else self._middleware.run
                )
                result = around(run, self._body(task, envelope.timeout))
            elif task._taskmq_spec.injection is not None:
                result = self._body(task, envelope.timeout)(*args, **kwargs)
            elif envelope.timeout is None or self._interrupt is None:
                result = task._taskmq_spec.body(*args, **kwargs)
            else:
                with self._interrupt(envelope.timeout):
                    result = task._taskmq_spec.body(*args, **kwargs)
            if task._taskmq_spec.is_async:
                result = run_to_completion(result, self._app)
            if context.journal is not None:
                context.journal.finish()
            settlement = self._outcomes.on_result(result, delivery, envelope, task, context)
            if self._offload is not None:
                settlement = self._offload_result(settlement, envelope)
            if run is not None:
                self._publish(run, settlement)
        except KeyboardInterrupt:
            raise  # from the terminal, not from the task
        except BaseException as error:
            if _is_signature_mismatch(error, task, args, kwargs):
                if envelope.dedup is not None:
                    self._dedup.give_up(delivery, envelope)
                return self._park(delivery, "arguments_do_not_fit", envelope)
            cause = error if context.journal is None else context.journal.close(error)
            settlement = self._outcomes.on_raise(cause, delivery, envelope, task, context, run)
            self._publish(run, settlement)
        finally:
            runtime = self._clock.monotonic() - started
            active_context.reset(token)
            self.running.pop(delivery.job_id, None)
        if runtime > (envelope.timeout or envelope.hard_timeout or runtime):
            self.check_time_limits(context, runtime)
        if envelope.dedup is not None:
            self._dedup.close(settlement, envelope, lost=context.lease_lost)
        if run is not None:
            self._outcomes.after_run(run, settlement)
        if task._taskmq_spec.hooks or self._emitter.active:
            self._notify(settlement, delivery, envelope, task, context, runtime)
        return Outcome(settlement, runtime, envelope)

    def _body(self, task: Task[..., Any], timeout: float | None) -> Callable[..., Any]:
        """The task with its injection and timeout. A timeout does not interrupt middleware."""
        if task._taskmq_spec.is_async:
            if task._taskmq_spec.injection is None:
                return task._taskmq_spec.body
            return partial(await_injected, task._taskmq_spec.injection, None, None)
        interrupt = self._interrupt
        limit = None if timeout is None or interrupt is None else interrupt(timeout)
        if task._taskmq_spec.injection is not None:
            return partial(call_injected, task._taskmq_spec.injection, limit or nullcontext())
        if limit is None:
            return task._taskmq_spec.body

        def limited(*args: Any, **kwargs: Any) -> Any:
            with limit:
                return task._taskmq_spec.body(*args, **kwargs)

        return limited

    def _claim(self, delivery: Delivery, envelope: Envelope) -> Outcome | None:
        """Claim the dedup key. Return the job's outcome if it must not run."""
        try:
            if self._dedup.claim(delivery, envelope):
                return None
        except (StoreFull, TransportUnavailable) as error:
            return self._defer_for_outage(delivery, envelope, error)
        except TransportError as error:
            self._events.dropped(delivery, "dedup_unavailable", envelope)
            return Outcome(DeadLetter(delivery, "dedup_unavailable", describe(error)))
        key = self._app._masked(str(envelope.dedup), envelope, delivery)
        logger.info("job %s skipped: dedup key %r is taken", delivery.job_id, key)
        self._events.dropped(delivery, "duplicate", envelope)
        return Outcome(Ack(delivery, skipped(envelope)))

    def _begin(self, kind: type[C], delivery: Delivery, envelope: Envelope) -> C:
        """Create the attempt's context, emit its start event and register it for cancellation."""
        context = kind(
            self._app,
            delivery,
            envelope,
            worker=self._worker,
            clock=self._clock,
            extend=self._extend,
            is_stopping=self.is_stopping,
            loop_time_left=self.loop_time_left,
        )
        if self._emitter.active and self._emitter.wants_successes():
            self._events.emit(JobStarted, delivery, envelope, attempt=delivery.attempt)
        if self.on_start is not None:
            self.on_start(envelope.task)
        self.running[delivery.job_id] = context
        return context

    async def run_async(self, attempt: Attempt, interrupter: Interrupter) -> Outcome:
        """Like `run`, but await the task; ``interrupter`` can cancel it. Call it in its own
        `contextvars` context, because the value of `current_task` is not reset."""
        delivery, envelope, task = attempt.delivery, attempt.envelope, attempt.task
        if envelope.dedup is not None:
            refused = await in_thread(self._claim, delivery, envelope)
            if refused is not None:
                return refused
        context = self._begin(CoroutineContext, delivery, envelope)
        run = None
        is_delayed = self._publisher is not None and self._delay_hooks(task, context)
        dual = task if not task._taskmq_spec.is_async and isinstance(task, DualTask) else None
        if dual is not None:  # its hooks may block
            is_delayed, context.delayed_hooks = True, []
        if is_delayed or self._middleware.wraps_runs:
            run = Run(context, task, list(attempt.args), dict(attempt.kwargs))
        active_context.set(context)
        started = self._clock.monotonic()
        try:
            if task._taskmq_spec.hooks:
                _call_before_start(task, context)
            if run is not None:
                body = partial(interruptible, task) if dual is None else dual.arun
                result = await self._middleware.arun(run, partial(body, context, interrupter))
            elif task._taskmq_spec.injection is not None:
                result = await await_injected(
                    task._taskmq_spec.injection,
                    context,
                    interrupter,
                    *attempt.args,
                    **attempt.kwargs,
                )
            else:
                interrupter.hold(context)
                try:
                    result = await task._taskmq_spec.body(*attempt.args, **attempt.kwargs)
                finally:
                    interrupter.release()
            if context.journal is not None:
                context.journal.finish()
            settlement = self._outcomes.on_result(result, delivery, envelope, task, context)
            if self._offload is not None:
                settlement = await in_thread(self._offload_result, settlement, envelope)
            if is_delayed:
                await self._publish_async(run, settlement)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            if _is_signature_mismatch(error, task, attempt.args, attempt.kwargs):
                if envelope.dedup is not None:
                    await in_thread(self._dedup.give_up, delivery, envelope)
                return self._park(delivery, "arguments_do_not_fit", envelope)
            cause = interrupter.explain(error)
            if context.journal is not None:
                cause = await in_thread(context.journal.close, cause)
            settlement = self._outcomes.on_raise(cause, delivery, envelope, task, context, run)
            await self._publish_async(run, settlement)
        finally:
            runtime = self._clock.monotonic() - started
            self.running.pop(delivery.job_id, None)
        if envelope.dedup is not None:
            lost = context.lease_lost
            await in_thread(self._dedup.close, settlement, envelope, lost=lost)
        if run is not None:
            self._outcomes.after_run(run, settlement)
        if task._taskmq_spec.hooks or self._emitter.active:
            self._notify(settlement, delivery, envelope, task, context, runtime)
        return Outcome(settlement, runtime, envelope)

    # -- after the task ----------------------------------------------------------------------

    def _delay_hooks(self, task: Task[..., Any], context: TaskContext) -> bool:
        """Make the job's hooks wait for `_publish`, if its app asks for that."""
        if self._publisher is None or not self._publisher.applies_to(task, context.envelope):
            return False
        context.delayed_hooks = []
        return True

    def _publish(self, run: Run | None, settlement: Settlement) -> None:
        if self._publisher and run and run.context.delayed_hooks is not None:
            self._publisher.publish(run, settlement)
            call_delayed_hooks(run)

    async def _publish_async(self, run: Run | None, settlement: Settlement) -> None:
        if run is None or run.context.delayed_hooks is None:
            return
        if self._publisher and self._publisher.applies_to(run.task, run.context.envelope):
            await in_thread(self._publisher.publish, run, settlement)
        if run.context.delayed_hooks and isinstance(run.task, DualTask):
            await run.task.call_hooks(run.context, partial(call_delayed_hooks, run))
        else:
            call_delayed_hooks(run)

    def _notify(
        self,
        settlement: Settlement,
        delivery: Delivery,
        envelope: Envelope,
        task: Task[..., Any],
        context: TaskContext,
        runtime: float,
    ) -> None:
        """Call the ``after_return`` hook and emit events."""
        if task._taskmq_spec.hooks:
            call_hook(task, "after_return", context, state_after(settlement))
        emitter = self._emitter
        if emitter.active and (type(settlement) is not Ack or emitter.wants_successes()):
            reason = "lease_lost" if context.lease_lost else "revoked"
            self._events.settled(settlement, delivery, envelope, runtime, reason=reason)

    def _offload_result(self, settlement: Settlement, envelope: Envelope) -> Settlement:
        """Move a large result to the payload store, if one is configured."""
        if self._offload is None or not isinstance(settlement, Ack) or settlement.result is None:
            return settlement
        job_id = settlement.delivery.job_id
        stored = self._offload.send_result(job_id, settlement.result, envelope.workflow)
        return msgspec.structs.replace(settlement, result=stored)

    def _defer_for_outage(
        self, delivery: Delivery, envelope: Envelope, error: TransportError
    ) -> Outcome:
        """Defer a job while a server that it needs is unavailable. The attempt is not counted."""
        logger.warning("job %s is deferred: %s", delivery.job_id, error)
        if self._emitter.active:
            self._events.emit(JobDeferred, delivery, envelope, reason="unavailable", parked=False)
        return Outcome(Defer(delivery, OUTAGE_DELAY))

    def _park(self, delivery: Delivery, reason: str, envelope: Envelope | None = None) -> Outcome:
        """Park a job until a worker can run it. The last retry is at ``park_ttl`` exactly, so that
        a worker reports the dead letter before maintenance creates it."""
        now = self._clock.now()
        left = self._park_ttl - (0.0 if delivery.parked_at is None else now - delivery.parked_at)
        if delivery.parked_at is not None and left <= 0:
            self._events.dropped(delivery, reason, envelope)
            return Outcome(DeadLetter(delivery, reason, describe(UNRUNNABLE[reason])))
        delay = min(park_delay(delivery.parked_at, now), max(0.0, left))
        if envelope and self._emitter.active:
            self._events.emit(JobDeferred, delivery, envelope, reason=reason, parked=True)
        return Outcome(Defer(delivery, delay, reason, self._park_ttl))


def run_one(execute: Callable[[Delivery], Outcome], delivery: Delivery) -> Outcome:
    """Run a delivery. An error outside the task nacks it, which counts as a lost delivery."""
    try:
        return execute(delivery)
    except Exception as error:
        return internal_error_outcome(delivery, error)


def internal_error_outcome(delivery: Delivery, error: BaseException) -> Outcome:
    """Log an error raised outside the task, and nack the delivery."""
    logging.getLogger("taskmq.pools").error(
        "job %s was interrupted by an internal error", delivery.job_id, exc_info=error
    )
    return Outcome(Nack(delivery, detail=f"{type(error).__name__}: {error}"))


def never_ran(letter: DeadLetter) -> bool:
    """Whether a dead letter was created without an attempt. The reason is not enough to tell,
    because a task can reject its job with any reason."""
    unrunnable = UNRUNNABLE.get(letter.reason)
    if unrunnable is not None:
        return letter.failure == describe(unrunnable)
    if letter.reason != "malformed":
        return False
    try:
        load(letter.delivery.envelope)
    except MalformedEnvelope:
        return True
    except UnsupportedVersion:
        pass
    return False


def park_delay(parked_at: float | None, now: float) -> float:
    """Seconds until a parked job is retried: a tenth of its time parked, from 1 to 30."""
    if parked_at is None:
        return MIN_PARK_DELAY
    return min(MAX_PARK_DELAY, max(MIN_PARK_DELAY, (now - parked_at) / PARK_DELAY_DIVISOR))


def _is_signature_mismatch(
    error: BaseException, task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]
) -> bool:
    """Whether the arguments did not match the task's signature. This is checked only after a
    ``TypeError`` with no frame of the body, so a valid call costs nothing.
    """
    if not isinstance(error, TypeError) or error.__traceback__ is None:
        return False
    if error.__traceback__.tb_next is not None:
        return False
    try:
        task._taskmq_spec.check(args, kwargs)
    except TypeError:
        return True
    return False


async def interruptible(
    task: Task[..., Any],
    context: CoroutineContext,
    interrupter: Interrupter,
    /,
    *args: Any,
    **kwargs: Any,
) -> Any:
    if task._taskmq_spec.injection is not None:
        return await await_injected(
            task._taskmq_spec.injection, context, interrupter, *args, **kwargs
        )
    interrupter.hold(context)
    try:
        return await task._taskmq_spec.body(*args, **kwargs)
    finally:
        interrupter.release()


def run_to_completion(coroutine: Coroutine[Any, Any, Any], app: App) -> Any:
    from taskmq.support.event_loops import run_coroutine  # imported lazily to save memory

    return run_coroutine(coroutine, app.host_loop)


def _call_before_start(task: Task[..., Any], context: TaskContext) -> None:
    if "before_start" in task._taskmq_spec.hooks:
        task.before_start(context)
