"""The engine's tasks that stand for Celery's tasks, and the internal ones of canvases.

Producers submit them too, so they import the worker's code only when they run.
"""

from __future__ import annotations

import logging
import os
import signal
from typing import TYPE_CHECKING, Any

import taskmq
from celery._bridge.execution.coroutines import Steps, is_async_task, leave_loop, run_steps
from celery._bridge.steps.suspension import has_steps
from taskmq import JobState, current_task, errors
from taskmq.base.first_use import SetupLock
from taskmq.base.introspection.signatures import signature_of
from taskmq.frontend.tasks import bind
from taskmq.jobs.deliveries import ReleaseInPlace
from taskmq_celery.configuration.task_options import has_options, policy_options
from taskmq_celery.engine_base import EngineBase
from taskmq_celery.execution.rate_limits import rate_of_task
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.worker_lost import lost_error
from taskmq_celery.message import AWAIT_RESULT_TASK, ERRBACKS_TASK, MEMBER_TASK, remaining_countdown

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["AppWithCeleryJobs", "CeleryJob", "job_named"]

logger = logging.getLogger("celery.worker.request")

RAISED = "Task handler raised error: %r"


class CeleryJob(taskmq.Task[..., Any]):
    """The engine's side of one Celery task: runs whatever is registered under its name."""

    rate_scope = "worker"

    def __init__(self, app: Celery, name: str) -> None:
        self.name = name
        self.rate_limit = rate_of_task(app, name)  # type: ignore[misc]  # per task
        task, signature = app._tasks.get(name), None
        if has_options(task):
            options = policy_options(task)
            if "rate_limit" in options:
                options.setdefault("rate_scope", "fleet")
            vars(self).update(options)
            signature = signature_of(task.run)
        super().__init__()
        self._taskmq_change(
            own_signature=signature, shares_context=True, find_is_async=self._is_async_task
        )
        self._celery_app = app
        self._is_limited = self._taskmq_spec.rules is not None
        self._late: set[str] = set()
        self._losses: dict[str, Exception] = {}

    def _is_async_task(self) -> bool:
        return is_async_task(self._celery_app._tasks[self.name])

    def run(self, /, *args: Any, **kwargs: Any) -> Any:
        return run_steps(self._celery_app, self.steps(current_task(), args, kwargs))

    def steps(
        self,
        ctx: taskmq.TaskContext,
        args: Any,
        kwargs: dict[str, Any],
        *,
        is_suspendable: bool = False,
    ) -> Steps:
        """`run` as a generator; see `celery._bridge.execution.run_job.job_steps`."""
        from celery._bridge.execution.run_job import job_steps

        wait = remaining_countdown(ctx)
        if wait is None and not has_steps(self._celery_app.conf, ctx):
            self._late.add(ctx.id)
            raise errors.JobCancelled("expired")
        if wait:
            raise ReleaseInPlace("countdown", delay=wait)
        is_unlimited = self._is_limited and not (ctx.envelope.limits or ctx.envelope.fair)
        if is_unlimited and isinstance(ctx.app, AppWithCeleryJobs):
            from celery._bridge.publishing.stored_messages import queue_under_limits

            yield from leave_loop()
            return queue_under_limits(self._celery_app, ctx, args, kwargs)
        # Looked up at every run: a task may be registered again, and its class be patched.
        task = self._celery_app._tasks[self.name]
        exits: list[SystemExit] = []
        try:
            steps = job_steps(task, ctx, args, kwargs, exits, is_suspendable=is_suspendable)
            ending = yield from steps
        except (Exception, errors.ControlSignal):
            ctx.is_interrupted = False  # the tracer has recorded this outcome, so it stands
            raise
        except SystemExit as error:
            if ctx.is_interrupted or (ctx._runtime.child_index is not None and ctx.cancelled):
                raise  # terminated; the worker reports it
            ending = self._exited(task, ctx, error)
            if isinstance(ending, BaseException):
                raise ending from None
        finally:
            if exits:
                _act_on_exit(ctx, exits[0])
        ctx.is_interrupted = False
        return ending

    def _exited(self, task: Any, ctx: taskmq.TaskContext, error: SystemExit) -> object:
        """The ending of a task that raised ``SystemExit`` before it had one."""
        code = error.code if isinstance(error.code, int) else int(error.code is not None)
        reruns = task.retry_on_worker_lost or (task.acks_late and task.reject_on_worker_lost)
        if reruns and ctx._runtime.child_index is not None:
            from taskmq.frontend.workers import flush_standard_streams

            flush_standard_streams()
            os._exit(code)  # the worker counts it as any other lost child
        if _act_on_exit(ctx, error) and task.acks_late:
            return ReleaseInPlace("it has stopped its worker", delay=0.0)
        lost = lost_error(f"exit code {code}", ctx)
        from celery.worker.task_reporting import report_lost

        from .lost_runs import retry_lost

        if task.retry_on_worker_lost and (ending := retry_lost(task, ctx, lost)) is not None:
            return ending
        report_lost(*self._report_arguments(ctx), lost)
        return lost

    def on_failure(self, ctx: taskmq.TaskContext, error: BaseException) -> None:
        # The tracer has reported every other failure, in the process where the task ran.
        if isinstance(error, errors.HardTimeLimit):
            from celery.worker.task_reporting import report_hard_limit

            report_hard_limit(*self._report_arguments(ctx), error.seconds)
        elif isinstance(error, errors.WorkerLost):
            from celery.worker.task_reporting import report_lost

            report_lost(*self._report_arguments(ctx), lost_error(error, ctx))

    def on_lost(self, ctx: taskmq.TaskContext, error: BaseException) -> None:
        self._losses[ctx.id] = lost_error(error, ctx)

    def after_return(self, ctx: taskmq.TaskContext, state: JobState) -> None:
        lost = self._losses.pop(ctx.id, None)
        if lost is not None and state is JobState.QUEUED:  # `report_lost` logs the last one
            logger.error(RAISED, lost)
        if state is JobState.REVOKED and not ctx.is_reclaimed:
            front_end = ctx._runtime.front_end
            signum = None if ctx.id in self._late else front_end.termination_signal(ctx.delivery)
            self._late.discard(ctx.id)
            from celery.worker.task_reporting import report_revoked

            report_revoked(*self._report_arguments(ctx), signum)
            from celery._bridge.control.revocation import revoke_children

            revoke_children(self._celery_app, [ctx.id])

    def _report_arguments(self, ctx: taskmq.TaskContext) -> tuple[Any, ReceivedJob, str]:
        job = ReceivedJob(ctx.app, ctx.delivery, ctx.envelope, ctx.worker)
        return self._celery_app._tasks[self.name], job, ctx.worker


def _act_on_exit(ctx: taskmq.TaskContext, error: SystemExit) -> bool:
    """End a prefork child after this job, or stop the worker. Returns whether the worker stops."""
    if ctx._runtime.child_index is None:
        from celery.worker.task_reporting import stop_for_exit

        return bool(stop_for_exit(error, ctx.app.config.pool))
    if not ctx.cancelled:
        os.kill(os.getpid(), signal.SIGTERM)
    return False


class ErrbacksJob(taskmq.Task[..., None]):
    """Calls the error callbacks of a task that cannot run because the group before it failed."""

    def __init__(self, app: Celery) -> None:
        self.name = ERRBACKS_TASK
        super().__init__()
        self._celery_app = app

    def run(
        self,
        request: dict[str, Any],
        before: list[str],
        joins: int,
        shared_errbacks: dict[str, list[int]] | None = None,
    ) -> None:
        from .callbacks import call_unreached

        call_unreached(
            self._celery_app, current_task(), request, before, joins, shared_errbacks or {}
        )


class MemberJob(taskmq.Task[..., Any]):
    """A placeholder for a canvas that a task has added to its group."""

    def __init__(self, app: Celery) -> None:
        self.name = MEMBER_TASK
        super().__init__()
        self._celery_app = app

    def run(self, signature: str, place: dict[str, Any]) -> Any:
        from .run_job import run_member

        return run_member(self._celery_app, current_task(), signature, place)


class AwaitResultJob(taskmq.Task[..., Any]):
    """Stands in a chord for a task that has left its workflow."""

    def __init__(self, app: Celery) -> None:
        self.name = AWAIT_RESULT_TASK
        super().__init__()
        self._celery_app = app

    def run(self, name: str, task_id: str, since: float) -> Any:
        from .resuming import await_result

        return await_result(self._celery_app, current_task(), name, task_id, since)


class AppWithCeleryJobs(EngineBase):
    """An app that has a `CeleryJob` for each task of a Celery app."""

    def __init__(
        self, app: Celery, config: taskmq.Config, transport: taskmq.Transport | None
    ) -> None:
        self._celery_app = app
        self._registering = SetupLock()
        super().__init__(config, transport=transport)

    def _register_internal_jobs(self) -> None:
        for kind in (ErrbacksJob, MemberJob, AwaitResultJob):
            self.register(kind(self._celery_app))

    def _register_all(self) -> None:
        for name in list(self._celery_app._tasks):
            self.add_job(name)

    def add_job(self, name: str) -> None:
        """Register the Celery task of that name with the engine, if it is new."""
        if name in self.tasks:
            return
        kind = CeleryJob
        task = self._celery_app._tasks.get(name) if self.config.pool == "asyncio" else None
        if task is not None and is_async_task(task):
            from celery._bridge.aio.job import AsyncCeleryJob  # loads asyncio

            kind = AsyncCeleryJob
        job = kind(self._celery_app, name)
        bind(job, self)  # other threads use it as soon as it is listed
        with self._registering:
            if name not in self.tasks:
                self.register(job)

    def job_named(self, name: str) -> taskmq.Task[..., Any]:
        """The task of that name, or a stand-in if this process has not registered it."""
        found = self.tasks.find(name)
        if found is None and name in self._celery_app._tasks:
            self.add_job(name)  # the app is not finalized yet
            found = self.tasks.find(name)
        return found or CeleryJob(self._celery_app, name)


def job_named(app: Celery, engine: taskmq.App, name: str) -> taskmq.Task[..., Any]:
    """Like `AppWithCeleryJobs.job_named`, for any app: eager calls have an app of their own."""
    if isinstance(engine, AppWithCeleryJobs):
        return engine.job_named(name)
    return engine.tasks.find(name) or CeleryJob(app, name)
