"""Run one delivery: admit it, call the task and return a settlement.

Every possible ending is a returned value. Plain, async and batch jobs share `Executor._begin`,
`_returned`, `_raised` and `_end`, in pools, eager mode and tests. Only their `Caller` differs.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractContextManager, suppress
from contextvars import copy_context
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Any

import msgspec

from taskmq.errors import (
    Interrupted,
    JobCancelled,
    MalformedEnvelope,
    RejectJob,
    TaskmqError,
    TransportError,
    UnsupportedVersion,
    WorkerLost,
)
from taskmq.events import JobFailed, JobStarted
from taskmq.jobs.deliveries import Outcome, ReleaseInPlace
from taskmq.jobs.envelope import Envelope, load, try_load
from taskmq.jobs.failures import forget_frames
from taskmq.states import JobState
from taskmq.tasks.context import TaskContext, active_context
from taskmq.tasks.middleware import Run
from taskmq.tasks.spec import LoopForm
from taskmq.transport import Ack, Defer, Delivery, Nack, Release, Settlement

from .admission import UNRUNNABLE, Admission, never_ran
from .attempts import Attempt, Interrupter, Started, runs_on_loop
from .callers import Caller, LoopCaller, ThreadCaller, call_within, run_now
from .cool_downs import CoolDowns
from .dedup import Dedup
from .endings import caught_retry, caught_timeout, resolve_ending, signal_in
from .frameworks import run_to_completion
from .interruption import interrupted_settlement
from .job_events import JobEvents
from .log_interception import intercept_records
from .outcomes import OutcomeResolver, state_after
from .secret_screen import SecretScreen
from .task_hooks import call_hook, has_async_hooks
from .unsuitable_tasks import Refusal

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.task import Task

__all__ = [
    "UNRUNNABLE",
    "Attempt",
    "Executor",
    "Interrupter",
    "Outcome",
    "internal_error_outcome",
    "never_ran",
    "run_one",
    "runs_on_loop",
]


class Executor:
    """Runs deliveries of one app on behalf of one worker. Safe to use from several threads.

    `execute` is `admit` followed by `run`. Inside an event loop, use `run_async` for an ``async
    def`` task. `run` executes such a task on `Runtime.host_loop`, or in a new event loop.

    ``extend`` renews one lease at a task's request. ``running`` maps job ids to the contexts of
    running jobs, so that the worker can cancel them. ``interrupt`` wraps the body of a task that
    has a ``timeout`` (seconds), and raises an exception in it when that expires.
    """

    def __init__(
        self,
        runtime: Runtime,
        *,
        worker: str = "",
        extend: Callable[[Delivery], bool] | None = None,
        interrupt: Callable[[float], AbstractContextManager[None]] | None = None,
        dedup: Dedup | None = None,
    ) -> None:
        self.running: dict[str, TaskContext] = {}
        self.is_stopping: Callable[[], bool] = lambda: False
        """Tells tasks whether the worker is shutting down. The worker replaces it."""
        self.lease_left: Callable[[Delivery], float] = lambda delivery: math.inf
        """The seconds for which a lease is certain to last. Without any, its job does not start."""
        self.on_start: Callable[[str], None] | None = None
        """Called with the task's name when an attempt begins."""
        self.check_time_limits: Callable[[TaskContext, float], None] = lambda context, elapsed: None
        """Called with the runtime of a run in a thread that may have exceeded a time limit."""
        self._runtime = runtime
        self._worker = worker
        self._extend = extend
        self._in_thread = ThreadCaller(interrupt)
        self._clock = runtime.clock
        self._outcomes = OutcomeResolver(runtime)
        self._secret_screen = SecretScreen(runtime)
        self._emitter = runtime.emitter
        self._events = JobEvents(runtime, worker)
        self._middleware = runtime.middleware
        self._offload = runtime.offload
        self._publisher = runtime.front_end.outcome_publisher
        self._keeps_arguments = runtime.front_end.keeps_changed_arguments
        self._dedup = dedup or Dedup(runtime, lease=runtime.config.lease)
        self._admission = Admission(runtime, self._events, self._dedup)
        self._cool_downs = CoolDowns(runtime)
        if runtime.front_end.masks_logs:
            intercept_records()

    def refuse(self, refusals: Mapping[str, Refusal]) -> None:
        """Park the jobs of these tasks, which the pool cannot run."""
        self._admission.refusals = refusals

    def execute(self, delivery: Delivery) -> Outcome:
        """Run one delivery to completion.

        Errors of the task or the message are never raised, except ``KeyboardInterrupt``. Context
        variables that the job sets are discarded afterwards, unless its task shares its context.
        """
        admitted = self.admit(delivery)
        if isinstance(admitted, Outcome):
            return admitted
        if admitted.task._taskmq_spec.shares_context:
            return self.run(admitted)
        return copy_context().run(self.run, admitted)

    def admit(self, delivery: Delivery) -> Attempt | Outcome:
        """Decode and check a delivery. Return an `Attempt`, or the `Outcome` if it cannot run."""
        return self._admission.admit(delivery)

    def task_of(self, envelope: Envelope) -> Task[..., Any] | None:
        """The task that runs a job, if the app has it."""
        return self._admission.task_of(envelope)

    def park(self, delivery: Delivery, reason: str, envelope: Envelope) -> Outcome:
        """The outcome of a job that this worker cannot run, for a reason of `UNRUNNABLE`."""
        return self._admission.park(delivery, reason, envelope)

    def needs_thread(self, delivery: Delivery) -> bool:
        """Whether the asyncio pool would run the delivery in a thread."""
        envelope = try_load(delivery.envelope)
        task = None if envelope is None else self._admission.task_of(envelope)
        return task is not None and not runs_on_loop(task)

    def run(self, attempt: Attempt) -> Outcome:
        """Run the task in this thread. Raises as `execute` does."""
        if attempt.task._taskmq_spec.is_async and has_async_hooks(attempt.task):
            # The hooks and the body may share what belongs to one loop.
            return run_to_completion(self._perform(attempt, LoopCaller(None)), self._runtime)
        return run_now(self._perform(attempt, self._in_thread))

    def run_async(self, attempt: Attempt, interrupter: Interrupter) -> Coroutine[Any, Any, Outcome]:
        """Like `run`, but to be awaited; ``interrupter`` can cancel the task."""
        caller, form = LoopCaller(interrupter), attempt.task._taskmq_spec.on_loop
        if form is None:
            return self._perform(attempt, caller)
        return self._perform_within(form, attempt, caller)

    async def _perform_within(self, form: LoopForm, attempt: Attempt, caller: Caller) -> Outcome:
        async with form.around_attempt():
            return await self._perform(attempt, caller)

    # -- the run path ------------------------------------------------------------------------

    async def _perform(self, attempt: Attempt, caller: Caller) -> Outcome:
        delivery, envelope = attempt.delivery, attempt.envelope
        if self._cool_downs.held and (release := self._cool_downs.refusal(delivery, envelope)):
            return Outcome(release)
        if envelope.dedup is not None and self.lease_left(delivery) > 0:
            refused = await caller.call_blocking(self._admission.claim, delivery, envelope)
            if refused is not None:
                return refused
        if self.lease_left(delivery) <= 0:  # checked last, because the steps before it may block
            return Outcome(Release(delivery))
        job = self._begin(attempt, caller)
        spec, context = job.spec, job.context
        token = active_context.set(context)
        started = self._clock.monotonic()
        try:
            if job.run is not None and "before_start" in spec.hooks:
                self._runtime.front_end.announce_run(job.run)
                await caller.before_start(job)
            if job.run is not None and job.has_middleware:
                result = caller.call_with_middleware(self._middleware, job.run, context)
            else:
                result = caller.body(spec, context)(*attempt.args, **attempt.kwargs)
            if caller.awaits or spec.is_async:
                is_task_body = spec.is_awaited_directly and not job.has_middleware
                result = await caller.await_result(result, context, is_task_body=is_task_body)
            settlement = await self._returned(job, result, caller)
        except KeyboardInterrupt:
            raise  # from the terminal, not from the task
        except BaseException as error:
            if _is_signature_mismatch(error, attempt):
                if envelope.dedup is not None:
                    await caller.call_blocking(self._dedup.give_up, delivery, envelope)
                return self._admission.park(delivery, "arguments_do_not_fit", envelope)
            settlement = await self._raised(job, caller.root_cause(error), caller)
        finally:
            elapsed = self._clock.monotonic() - started
            active_context.reset(token)
            self.running.pop(delivery.job_id, None)
        if not caller.awaits and elapsed > (envelope.timeout or envelope.hard_timeout or elapsed):
            self.check_time_limits(context, elapsed)
        return await self._end(job, settlement, elapsed, caller)

    def _begin(self, attempt: Attempt, caller: Caller) -> Started:
        """Create the attempt's context, emit its start event and register it for cancellation."""
        delivery, envelope, task = attempt.delivery, attempt.envelope, attempt.task
        spec = task._taskmq_spec
        context = self._context(caller.context_class, attempt)
        if self._keeps_arguments:
            context.given = attempt.args, attempt.kwargs
        if self._emitter.active and self._emitter.wants_successes():
            self._events.emit(JobStarted, delivery, envelope, attempt=delivery.attempt)
        if self.on_start is not None:
            self.on_start(envelope.task)
        if not caller.awaits:
            context.thread_id = get_ident()
        self.running[delivery.job_id] = context
        has_middleware = self._middleware.wraps_runs and not spec.applies_middleware
        if not (has_middleware or spec.hooks):
            return Started(attempt, spec, context)
        run = Run(context, task, list(attempt.args), dict(attempt.kwargs))
        is_published = self._publisher is not None and self._publisher.applies_to(task, envelope)
        context.delayed_hooks = []
        return Started(attempt, spec, context, run, has_middleware, is_published)

    def _context(self, kind: type[TaskContext], attempt: Attempt) -> TaskContext:
        return kind(
            self._runtime.app,
            attempt.delivery,
            attempt.envelope,
            worker=self._worker,
            clock=self._clock,
            extend=self._extend,
            is_stopping=self.is_stopping,
            lease_left=self.lease_left,
        )

    async def _returned(self, job: Started, result: object, caller: Caller) -> Settlement:
        """Settle a job whose body has returned. An error of this method goes to `_raised`."""
        attempt, context = job.attempt, job.context
        if context.has_seen_lease_end or context.is_interrupted:
            raise _unfinished(attempt.envelope)
        if context.endings and self._runtime.front_end.resolves_endings:
            result = resolve_ending(context, result)
        if context.journal is not None:
            context.journal.finish()
        if context.run_output and (failure := await caller.call_blocking(context.run_output.close)):
            raise failure
        envelope = attempt.envelope
        settlement = self._outcomes.on_result(
            result, attempt.delivery, envelope, attempt.task, context
        )
        screen = self._secret_screen
        if type(settlement) is Ack and screen.passes(context, attempt.args, settlement.result):
            settlement = await caller.call_blocking(_with_secrets, settlement, context)
        offload = self._offload
        if offload and isinstance(settlement, Ack) and offload.is_large(settlement.result):
            settlement = await caller.call_blocking(self._offload_result, settlement, envelope)
        if job.run is not None:
            job.run.result = result
            if context.delayed_hooks or job.is_published:
                return await self._announce(job, job.run, settlement, caller)
        return settlement

    async def _raised(self, job: Started, error: BaseException, caller: Caller) -> Settlement:
        """Settle a job that has raised."""
        attempt, context, task = job.attempt, job.context, job.attempt.task
        error = _unfinished(attempt.envelope) if context.has_seen_lease_end else signal_in(error)
        if is_interrupted := context.is_interrupted:
            error = ReleaseInPlace("interrupted")
        elif _is_terminated(error, context) and self._runtime.front_end.hides_termination(task):
            error, context.has_called_after_return = JobCancelled("terminated"), True
        elif isinstance(error, Exception):
            error = caught_retry(context) or caught_timeout(context, error)
        context.endings.clear()
        if context.journal is not None:
            error = await caller.call_blocking(context.journal.close, error)
        if context.run_output and (failure := await caller.call_blocking(context.run_output.close)):
            error = error if isinstance(error, Exception) else failure
        settlement = self._outcomes.on_raise(
            error, attempt.delivery, attempt.envelope, task, context, job.run
        )
        if is_interrupted:
            settlement = interrupted_settlement(attempt.delivery)
        if job.run is not None:
            return await self._announce(job, job.run, settlement, caller)
        return settlement

    async def _announce(
        self, job: Started, run: Run, settlement: Settlement, caller: Caller
    ) -> Settlement:
        """Make the outcome readable if the app asks for that, and then call its hooks. If the
        worker interrupts them, the job runs again, as after a kill: they may have work left."""
        if job.is_published and self._publisher is not None:
            await caller.call_blocking(self._publisher.publish, run, settlement)
        hooks, job.context.delayed_hooks = job.context.delayed_hooks, None
        for name, value in hooks or ():
            await caller.hook(job, name, value)
        if hooks and job.context.is_interrupted and self._runtime.front_end.has_native_tasks:
            is_repeatable = job.attempt.envelope.ack != "on_receipt"
            return interrupted_settlement(job.attempt.delivery) if is_repeatable else settlement
        return settlement

    async def _end(
        self, job: Started, settlement: Settlement, elapsed: float, caller: Caller
    ) -> Outcome:
        """Close the dedup claim, and tell the middleware, ``after_return`` and the event sinks."""
        delivery, envelope, context = job.attempt.delivery, job.attempt.envelope, job.context
        if (use := context.gate_use) is not None:
            if use.wait is not None:
                self._cool_downs.hold(envelope, use.wait)
            settlement = await caller.call_blocking(
                self._cool_downs.report, context, use, settlement
            )
        if envelope.dedup is not None:
            close = partial(self._dedup.close, settlement, envelope, lost=context.is_reclaimed)
            await caller.call_blocking(close)
        # A job that is released from its batch runs again at once, alone.
        reported = Defer(delivery, 0.0) if type(settlement) is Release else settlement
        if job.run is not None:
            context.delayed_hooks = None
            if job.has_middleware:
                self._outcomes.after_run(job.run, reported)
            elif job.run.error is not None:
                forget_frames(job.run.error)
            if "after_return" in job.spec.hooks:
                await caller.hook(job, "after_return", state_after(reported))
        emitter = self._emitter
        if emitter.active and (type(reported) is not Ack or emitter.wants_successes()):
            reason = "lease_lost" if context.is_reclaimed else "revoked"
            self._events.settled(reported, delivery, envelope, elapsed, reason=reason)
        return Outcome(settlement, elapsed, envelope)

    def _offload_result(self, settlement: Settlement, envelope: Envelope) -> Settlement:
        """Move a large result to the payload store, if one is configured."""
        if self._offload is None or not isinstance(settlement, Ack) or settlement.result is None:
            return settlement
        job_id = settlement.delivery.job_id
        stored = self._offload.send_result(job_id, settlement.result, envelope.workflow)
        return msgspec.structs.replace(settlement, result=stored)

    # -- runs whose process has ended --------------------------------------------------------

    def settlement_for(self, context: TaskContext, ending: object) -> Settlement:
        """The settlement of a job that returns ``ending``, or raises it if it is an exception."""
        delivery, envelope = context.delivery, context.envelope
        task = self._admission.task_of(envelope) or self._runtime.tasks[envelope.task]
        # The hooks cannot wait for the end of the run, which may never come.
        delayed, context.delayed_hooks = context.delayed_hooks, None
        try:
            if isinstance(ending, BaseException):
                return self._outcomes.on_exception(ending, delivery, envelope, task, context)
            settlement = self._outcomes.on_result(ending, delivery, envelope, task, context)
        finally:
            context.delayed_hooks = delayed
        if type(settlement) is Ack:
            settlement = _with_secrets(settlement, context)
        return self._offload_result(settlement, envelope)

    def recover(self, delivery: Delivery, cause: BaseException, since: float) -> Settlement | None:
        """The settlement that the front end gives a run whose process ended, if any."""
        try:
            envelope = load(delivery.envelope)
        except (MalformedEnvelope, UnsupportedVersion):
            return None
        if self._admission.task_of(envelope) is None:
            return None
        context = TaskContext(
            self._runtime.app, delivery, envelope, worker=self._worker, clock=self._clock
        )
        ending = self._runtime.front_end.recover_outcome(context, cause, since)
        return None if ending is None else self.settlement_for(context, ending)

    def conclude(
        self,
        delivery: Delivery,
        cause: Interrupted | JobCancelled,
        elapsed: float,
        kept: Settlement | None = None,
    ) -> Outcome:
        """The outcome of a run whose process ended. The task's hooks are called here instead.
        ``kept`` is its settlement, if that is known from ``Runtime.keep_outcome`` or `recover`."""
        try:
            envelope = load(delivery.envelope)
        except (MalformedEnvelope, UnsupportedVersion):
            return Outcome(Nack(delivery, detail=str(cause)), elapsed)
        task = self._admission.task_of(envelope)
        if task is None:
            return Outcome(Nack(delivery, detail=str(cause)), elapsed)
        is_last_delivery = delivery.reclaims + 1 >= envelope.max_deliveries
        if isinstance(cause, WorkerLost) and delivery.reclaims and is_last_delivery:
            delivery = self._with_current_reclaims(delivery)
        context = TaskContext(
            self._runtime.app, delivery, envelope, worker=self._worker, clock=self._clock
        )
        self._runtime.detect_sentry()
        run = None
        publisher = self._publisher
        if publisher is not None and publisher.applies_to(task, envelope):
            context.delayed_hooks = []
        if context.delayed_hooks is not None or self._middleware.wraps_runs:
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
        if run is not None and context.delayed_hooks is not None:
            job = Started(Attempt(delivery, envelope, task, (), {}), task._taskmq_spec, context)
            job.is_published = True
            run_now(self._announce(job, run, settlement, self._in_thread))
        if isinstance(cause, JobCancelled) and self._runtime.front_end.hides_termination(task):
            context.has_called_after_return = True
        call_hook(task, "after_return", context, state or state_after(settlement))
        if run is not None:
            self._outcomes.after_run(run, settlement, state)
        if self._emitter.active:
            self._events.settled(settlement, delivery, envelope, elapsed, reason="revoked")
            if state is not None:  # the process was lost, so `settled` emitted no failure
                self._events.emit(
                    JobFailed,
                    delivery,
                    envelope,
                    attempt=delivery.attempt,
                    runtime=elapsed,
                    error_type=f"{type(cause).__module__}.{type(cause).__qualname__}",
                    error=str(cause),
                    will_retry=state is JobState.QUEUED,
                )
        return Outcome(settlement, elapsed)

    def _with_current_reclaims(self, delivery: Delivery) -> Delivery:
        """A recorded step has reset the count in the store, which decides whether the job fails."""
        capabilities = self._runtime.capabilities
        if capabilities is not None and capabilities.steps:
            with suppress(TransportError):
                (job,) = self._runtime.transport.get([delivery.job_id])
                if job is not None and job.reclaims < delivery.reclaims:
                    return msgspec.structs.replace(delivery, reclaims=job.reclaims)
        return delivery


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


def _with_secrets(ack: Ack, context: TaskContext) -> Ack:
    from .run_secrets import with_repeated_secrets  # most jobs never need it

    return ack if context._runtime.is_eager else with_repeated_secrets(ack, context)


def _unfinished(envelope: Envelope) -> BaseException:
    """How a run ends that may have stopped early for `TaskContext.lease_lost`. The store would
    accept its outcome if no other worker has taken the job."""
    if envelope.ack == "on_receipt":
        return RejectJob("worker_lost")
    return ReleaseInPlace("lease_lost")


def _is_terminated(error: BaseException, context: TaskContext) -> bool:
    """A child turns the SIGTERM of a revoked job into ``SystemExit``."""
    return isinstance(error, SystemExit) and context.cancelled


def _is_signature_mismatch(error: BaseException, attempt: Attempt) -> bool:
    """Whether the arguments did not match the task's signature. This is checked only after a
    ``TypeError`` with no frame of the body, so a valid call costs nothing.
    """
    if not isinstance(error, TypeError) or error.__traceback__ is None:
        return False
    frame = error.__traceback__.tb_next
    if frame is not None and frame.tb_frame.f_code is call_within.__code__:
        frame = frame.tb_next
    if frame is not None:
        return False
    try:
        attempt.task._taskmq_spec.check(attempt.args, attempt.kwargs)
    except TypeError:
        return True
    return False
