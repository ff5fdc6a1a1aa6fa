"""Run a batch of jobs in one call, and give each job its own settlement.

A call that fails as a whole settles no job: each is reported with a `Release`, and the worker then
runs it alone. So only a job's own run can cost it an attempt.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import copy_context
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from taskmq.batching import BatchCall, active_batch, batch_policy_of
from taskmq.context import CoroutineContext, TaskContext, active_context
from taskmq.envelope import load
from taskmq.errors import Interrupted, JobCancelled, MessageError, ReleaseJob, RetryJob, TaskmqError
from taskmq.middleware import Run
from taskmq.model.deliveries import BatchDelivery
from taskmq.model.failures import text_of
from taskmq.support.to_thread import in_thread
from taskmq.transport import Defer, Delivery, Release, Settlement

from .dual_task import Interrupter
from .executor import Attempt, Executor, Outcome, interruptible, run_to_completion
from .task_mistakes import warn_of_unused_ending

if TYPE_CHECKING:
    from taskmq.app import App

__all__ = ["BatchExecutor", "BatchOutcome", "executor_class"]

T = TypeVar("T")

logger = logging.getLogger("taskmq.executor")

_ONE_JOB_ONLY = "{0}() applies to one job: use current_batch()[index].{0}() in a batch"


class BatchOutcome(Outcome, frozen=True, gc=False):
    """How the jobs of a batch ended, in the batch's order."""

    jobs: Sequence[Outcome] = ()


def executor_class(app: App) -> type[Executor]:
    """`BatchExecutor` if the app has a batch task. Other apps do not pay for its checks."""
    return BatchExecutor if any(map(batch_policy_of, app.tasks)) else Executor


@dataclass(slots=True)
class _Job:
    attempt: Attempt
    run: Run
    """Has the job's context and arguments, with or without middleware."""


class _CallContext(TaskContext):
    """The context of a call for several jobs. New jobs would join the first job's workflow."""

    __slots__ = ()

    def replace(self, work: object) -> NoReturn:
        raise TaskmqError(_ONE_JOB_ONLY.format("replace"))

    def extend(self, *calls: object, result: object = None) -> NoReturn:
        raise TaskmqError(_ONE_JOB_ONLY.format("extend"))


class _CoroutineCallContext(_CallContext, CoroutineContext):
    __slots__ = ()


class BatchExecutor(Executor):
    """An executor that also takes a `BatchDelivery`."""

    def execute(self, delivery: Delivery) -> Outcome:
        if type(delivery) is not BatchDelivery:
            return super().execute(delivery)
        return copy_context().run(self._run_batch, delivery)

    def admit(self, delivery: Delivery) -> Attempt | Outcome:
        """The jobs of a batch are admitted when it runs, because that may block."""
        if type(delivery) is not BatchDelivery:
            return super().admit(delivery)
        try:
            envelope = load(delivery.envelope)
        except MessageError:
            return Outcome(Release(delivery))
        return Attempt(delivery, envelope, self._app.tasks[envelope.task], (), {})

    def run(self, attempt: Attempt) -> Outcome:
        if type(attempt.delivery) is not BatchDelivery:
            return super().run(attempt)
        return self._run_batch(attempt.delivery)

    def conclude(
        self,
        delivery: Delivery,
        cause: Interrupted | JobCancelled,
        runtime: float,
        kept: Settlement | None = None,
    ) -> Outcome:
        if type(delivery) is not BatchDelivery:
            return super().conclude(delivery, cause, runtime, kept)
        _log_split(load(delivery.envelope).task, len(delivery.jobs), cause)
        return Outcome(Release(delivery), runtime)

    async def run_async(self, attempt: Attempt, interrupter: Interrupter) -> Outcome:
        batch, task = attempt.delivery, attempt.task
        if type(batch) is not BatchDelivery:
            return await super().run_async(attempt, interrupter)
        ended: list[Outcome] = []
        jobs = self._begin_jobs(await in_thread(self._admit_jobs, batch, ended), ended)
        if not jobs:
            return _outcome_of(batch, ended, 0.0)
        kind = _CoroutineCallContext if len(jobs) > 1 else CoroutineContext
        context = self._context_of_call(kind, jobs[0].attempt)
        call = _call_of(context, jobs)
        started, error = self._clock.monotonic(), None
        try:
            with _active(call):
                body = partial(interruptible, task, context, interrupter)
                await self._middleware.around_async(jobs[0].run, body)
        except KeyboardInterrupt:
            raise
        except BaseException as raised:
            error = interrupter.explain(raised)
        runtime = self._clock.monotonic() - started
        settlements = self._settle_jobs(jobs, call, error)
        if self._offload is not None or any(job.attempt.envelope.dedup for job in jobs):
            settlements = await in_thread(self._store_ends, jobs, settlements)
        ended += self._end_jobs(jobs, settlements, runtime)
        return _outcome_of(batch, ended, runtime)

    def _run_batch(self, batch: BatchDelivery) -> Outcome:
        ended: list[Outcome] = []
        jobs = self._begin_jobs(self._admit_jobs(batch, ended), ended)
        if not jobs:
            return _outcome_of(batch, ended, 0.0)
        first = jobs[0].attempt
        kind = _CallContext if len(jobs) > 1 else TaskContext
        call = _call_of(self._context_of_call(kind, first), jobs)
        started, error = self._clock.monotonic(), None
        try:
            with _active(call):
                body = self._body(first.task, first.envelope.timeout)
                if first.task._taskmq_spec.is_async:
                    run_to_completion(self._middleware.around_async(jobs[0].run, body), self._app)
                else:
                    self._middleware.around(jobs[0].run, body)
        except KeyboardInterrupt:
            raise
        except BaseException as raised:
            error = raised
        runtime = self._clock.monotonic() - started
        self.check_time_limits(call.context, runtime)
        settlements = self._store_ends(jobs, self._settle_jobs(jobs, call, error))
        ended += self._end_jobs(jobs, settlements, runtime)
        return _outcome_of(batch, ended, runtime)

    # -- before the call ---------------------------------------------------------------------

    def _admit_jobs(self, batch: BatchDelivery, ended: list[Outcome]) -> list[Attempt]:
        """Return the jobs that can run, and add the outcomes of the others to ``ended``."""
        attempts = []
        for delivery in batch.jobs:
            admitted = super().admit(delivery)
            if isinstance(admitted, Outcome):
                ended.append(admitted)
            elif not _has_one_item(admitted):
                ended.append(Outcome(Release(delivery)))  # alone, it is parked like any other job
            elif admitted.envelope.dedup and (refused := self._claim(delivery, admitted.envelope)):
                ended.append(refused)
            else:
                attempts.append(admitted)
        return attempts

    def _begin_jobs(self, attempts: Sequence[Attempt], ended: list[Outcome]) -> list[_Job]:
        """Call the hooks that precede each job. A job fails alone if one of them raises."""
        jobs = []
        for attempt in attempts:
            task = attempt.task
            context = self._begin(TaskContext, attempt.delivery, attempt.envelope)
            job = _Job(attempt, Run(context, task, list(attempt.args), dict(attempt.kwargs)))
            try:
                if task._taskmq_spec.hooks or self._middleware.wraps_runs:
                    _in_context(context, self._before_run, job.run)
            except KeyboardInterrupt:
                raise
            except BaseException as error:
                settlements = self._store_ends([job], [self._settle(job, error)])
                ended += self._end_jobs([job], settlements, 0.0)
            else:
                jobs.append(job)
        return jobs

    def _before_run(self, run: Run) -> None:
        run.task.before_start(run.context)
        for middleware in self._middleware:
            middleware.before_run(run)

    def _context_of_call(self, kind: Callable[..., Any], first: Attempt) -> Any:
        """Describes the first job, but is not cancelled with it: the other jobs need the call."""
        return kind(
            self._app,
            first.delivery,
            first.envelope,
            worker=self._worker,
            clock=self._clock,
            extend=self._extend,
            is_stopping=self.is_stopping,
        )

    # -- after the call ----------------------------------------------------------------------

    def _settle_jobs(
        self, jobs: Sequence[_Job], call: BatchCall, error: BaseException | None
    ) -> list[Settlement]:
        """Choose each job's settlement. `Release` means that it must run alone."""
        _share_variables(jobs)
        for job in jobs:
            job.run.context.failures_read.update(call.context.failures_read)
        if error is None and call.results is not None:
            if call.context.intended_ending is not None and self._app.explains_mistakes:
                warn_of_unused_ending(call.context, call.results)
            results = dict(zip(_distinct(jobs), call.results, strict=True))
            return [self._settle(job, results[_item_key(job)]) for job in jobs]
        if error is not None and (len(jobs) == 1 or isinstance(error, RetryJob | ReleaseJob)):
            return [self._settle(job, error) for job in jobs]
        with _active(call):  # so that the log is masked
            _log_split(jobs[0].attempt.task.name, len(jobs), error)
        return [Release(job.attempt.delivery) for job in jobs]

    def _settle(self, job: _Job, result: Any) -> Settlement:
        attempt, run = job.attempt, job.run
        about = attempt.delivery, attempt.envelope, attempt.task, run.context
        if not isinstance(result, BaseException):
            run.result = result
            try:
                return _in_context(run.context, self._outcomes.on_result, result, *about)
            except Exception as error:
                result = error
        # Passing `run` keeps the traceback, which several jobs may share.
        return _in_context(run.context, self._outcomes.on_raise, result, *about, run)

    def _store_ends(self, jobs: Sequence[_Job], settlements: list[Settlement]) -> list[Settlement]:
        """Offload large results and close dedup claims. Both may block."""
        stored = []
        for job, settlement in zip(jobs, settlements, strict=True):
            envelope = job.attempt.envelope
            try:
                final = self._offload_result(settlement, envelope)
            except Exception as error:
                final = self._settle(job, error)
            self.running.pop(envelope.id, None)
            if envelope.dedup is not None:
                self._dedup.close(final, envelope, lost=job.run.context.lease_lost)
            stored.append(final)
        return stored

    def _end_jobs(
        self, jobs: Sequence[_Job], settlements: Sequence[Settlement], runtime: float
    ) -> list[Outcome]:
        outcomes = []
        for job, settlement in zip(jobs, settlements, strict=True):
            delivery, envelope, task = job.attempt.delivery, job.attempt.envelope, job.attempt.task
            self.running.pop(delivery.job_id, None)
            reported = Defer(delivery, 0.0) if type(settlement) is Release else settlement
            if self._middleware.wraps_runs:
                self._outcomes.after_run(job.run, reported)
            if task._taskmq_spec.hooks or self._emitter.active:
                self._notify(reported, delivery, envelope, task, job.run.context, runtime)
            outcomes.append(Outcome(settlement, runtime, envelope))
        return outcomes


def _share_variables(jobs: Sequence[_Job]) -> None:
    """Give each job's hooks the context variables of the call, which the first job has saved."""
    variables = jobs[0].run.context.variables or {}
    variables.pop(active_batch, None)
    for job in jobs:
        job.run.context.variables = variables


def _has_one_item(attempt: Attempt) -> bool:
    if attempt.kwargs:
        return not attempt.args and list(attempt.kwargs) == ["item"]
    return len(attempt.args) == 1


def _call_of(context: TaskContext, jobs: Sequence[_Job]) -> BatchCall:
    distinct = _distinct(jobs)
    runs = [job.run for job in distinct.values()]
    duplicates = [job.run.context for job in jobs if distinct[_item_key(job)] is not job]
    items = [run.args[0] if run.args else run.kwargs["item"] for run in runs]
    return BatchCall(context, [run.context for run in runs], items, duplicates)


def _distinct(jobs: Sequence[_Job]) -> dict[object, _Job]:
    """The first job of each `_item_key`. The store does not merge a call into a job that a worker
    is collecting, so a batch can have several jobs with one unique key."""
    first: dict[object, _Job] = {}
    for job in jobs:
        first.setdefault(_item_key(job), job)
    return first


def _item_key(job: _Job) -> object:
    """Debounced jobs keep their own items, because the later arguments must not be dropped."""
    envelope = job.attempt.envelope
    unique = envelope.unique
    return envelope.id if unique is None or unique.debounce else (unique.key,)


@contextmanager
def _active(call: BatchCall) -> Iterator[None]:
    context_token, batch_token = active_context.set(call.context), active_batch.set(call)
    try:
        yield
    finally:
        active_batch.reset(batch_token)
        active_context.reset(context_token)


def _in_context(context: TaskContext, function: Callable[..., T], *args: Any) -> T:
    token = active_context.set(context)
    try:
        return function(*args)
    finally:
        active_context.reset(token)


def _outcome_of(batch: BatchDelivery, ended: Sequence[Outcome], runtime: float) -> BatchOutcome:
    by_delivery = {id(outcome.settlement.delivery): outcome for outcome in ended}
    return BatchOutcome(Release(batch), runtime, None, [by_delivery[id(job)] for job in batch.jobs])


def _log_split(task: str, size: int, error: BaseException | None) -> None:
    cause = (
        "it returned no results" if error is None else f"{type(error).__name__}: {text_of(error)}"
    )
    logger.warning("a batch of %d jobs of %s failed, so each runs alone (%s)", size, task, cause)
