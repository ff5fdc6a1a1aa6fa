"""The methods through which a subclass of `App` adapts steps and signals to its front end."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

from taskmq.call import Call
from taskmq.errors import StepError
from taskmq.result import Result
from taskmq.states import TERMINAL

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.context import TaskContext
    from taskmq.records import JobRecord, Loss
    from taskmq.steps.journal import Journal

__all__ = ["AfterCommit", "StepHooks"]

AfterCommit = Callable[[Callable[[], object]], None]
"""Has its argument called once the caller's transaction has committed."""


class StepHooks:
    """A base class of `App`."""

    @property
    def _app(self) -> App:
        return cast("App", self)

    def open_journal(self, context: TaskContext) -> Journal:
        """The steps of a running job, when its task first uses one. It must not block."""
        from taskmq.batching import batch_policy_of  # imported lazily: most tasks have no steps
        from taskmq.steps.journal import Journal

        task = self._app.tasks.find(context.task)
        if task is not None and batch_policy_of(task) is not None:
            raise StepError(
                f"{task.name}: a batch task cannot use steps, since they belong to one job. "
                "Submit a task without @batch for this work"
            )
        return Journal(context)

    def handle_state(self, value: object) -> list[Any] | None:
        """Plain data for `handle_from`, if a step's value is the handle of a job in this store."""
        if isinstance(value, Result) and value.app.config.transport == self._app.config.transport:
            from .chain_result import ChainResult  # most workers store no handles

            workflow = [value.workflow] if isinstance(value, ChainResult) else []
            return ["job", value.id, value.created, *workflow]
        return None

    def handle_from(self, state: list[Any]) -> object:
        """The reverse of `handle_state`."""
        from .chain_result import ChainResult

        _, job_id, created, *workflow = state
        if workflow:
            return ChainResult(self._app, job_id, workflow[0])
        return Result(self._app, job_id, created=created)

    def child_call(self, given: object) -> Call[Any] | None:
        """The call that an argument of `TaskContext.run` stands for, if it is one."""
        return given if isinstance(given, Call) else None

    def child_result_type(self, task: str) -> object:
        """The type that the result of a child with this task is converted to, if any."""
        found = self._app.tasks.find(task)
        return found and found.result_type

    def child_error(self, child_id: str, loss: Loss) -> BaseException | None:
        """What `TaskContext.run` raises for a child that did not succeed, unless it is the usual
        error."""
        return None

    def prepare_children(
        self, calls: Sequence[Call[Any]], parent: TaskContext | None = None
    ) -> Callable[[], object]:
        """Encode the jobs of `TaskContext.run`, and return the function that stores them."""
        from taskmq.model.ordered_children import as_children

        from .prepared_submit import PreparedSubmit

        submit = PreparedSubmit(self._app, calls)
        if parent is not None:
            submit.sealed = as_children(parent.envelope, submit.sealed, is_awaited=True)
        return submit.store

    def add_signal(self, job_id: str, document: str, data: bytes) -> bool:
        """Store an encoded signal and wake its job. False if the job is finished or unknown."""
        from taskmq.steps.continuations import wake_continuation

        return wake_continuation(self._app.job_store, job_id, {document: data})

    def has_finished(self, job_id: str, job: JobRecord | None) -> bool:
        """Whether it is too late for a signal. ``job`` is the record, if the store has one."""
        return job is not None and job.state in TERMINAL

    def signal_transaction(self) -> AfterCommit | None:
        """The open transaction that a signal follows without ``connection=``, if any."""
        return None
