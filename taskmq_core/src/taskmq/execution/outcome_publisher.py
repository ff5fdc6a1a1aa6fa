"""Make a job's outcome readable before the hooks that follow its run. See ADR 55."""

from __future__ import annotations

import dataclasses
import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from taskmq.errors import TransportError
from taskmq.hooks import WorkerHook
from taskmq.jobs.active_job import without_retries
from taskmq.jobs.envelope import Envelope, try_load
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.tasks.middleware import Run
from taskmq.transport import Ack, DeadLetter, RetryLater, Settlement
from taskmq.transport.documents import early_outcomes

from .outcomes import reported_error, state_after

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.task import Task

__all__ = ["OutcomePublisher"]

logger = logging.getLogger("taskmq.executor")

HOOK_OF = {
    JobState.SUCCEEDED: "on_success",
    JobState.FAILED: "on_failure",
    JobState.RETRYING: "on_retry",
}


class OutcomePublisher(WorkerHook):
    """Writes an outcome only if the job stores results and a hook follows that outcome."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._is_used = False
        self.observers: list[Callable[[Task[..., Any], JobState], bool]] = []
        """Each tells whether its middleware calls the program after a task ends in a state."""
        self.recorders: list[Callable[[Run, JobState], None]] = []
        """Each writes the outcome to another place in which hooks may look for it."""

    def applies_to(self, task: Task[..., Any], envelope: Envelope) -> bool:
        """Whether any outcome of this job would be published."""
        return envelope.store_result and self.has_observers(task) and not self._runtime.is_eager

    def has_observers(self, task: Task[..., Any]) -> bool:
        if (
            not (task._taskmq_spec.hooks or self.observers)
            or self._runtime.tasks.find(task.name) is not task
        ):
            return False  # The task of a Celery message has its result in Celery's backend.
        return any(self._is_observed(task, state) for state in HOOK_OF)

    def _is_observed(self, task: Task[..., Any], state: JobState) -> bool:
        if state not in HOOK_OF:
            return False
        has_hook = (
            HOOK_OF[state] in task._taskmq_spec.hooks or "after_return" in task._taskmq_spec.hooks
        )
        return has_hook or any(observes(task, state) for observes in self.observers)

    @without_retries()
    def publish(self, run: Run, settlement: Settlement) -> None:
        """Errors are logged. The settlement stores the outcome in any case."""
        state = state_after(settlement)
        if not isinstance(settlement, Ack | DeadLetter | RetryLater):
            return
        if not self._is_observed(run.task, state):
            return
        try:
            for record in self.recorders:
                record(dataclasses.replace(run, error=reported_error(run, settlement)), state)
            if (runtime := self._runtime).capabilities is not None:
                early_outcomes.save(runtime.transport, settlement, state, runtime.clock.now())
        except Exception as error:
            logger.warning("the hooks of job %s cannot read its outcome: %s", run.context.id, error)

    def read(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        """The jobs, with the outcomes that any process has published."""
        return early_outcomes.read(self._runtime.job_store, job_ids)

    def on_ready(self, worker: object) -> None:
        self._is_used = any(map(self.has_observers, self._runtime.tasks))

    def on_settled(self, worker: object, settlements: Sequence[Settlement]) -> None:
        if not self._is_used:
            return
        if published := [each.delivery for each in settlements if self._was_published(each)]:
            try:
                early_outcomes.delete(self._runtime.transport, published)
            except TransportError as error:
                logger.debug("maintenance will delete the early outcomes: %s", error)

    def _was_published(self, settlement: Settlement) -> bool:
        envelope = try_load(settlement.delivery.envelope)
        find = self._runtime.tasks.find
        task = find(envelope.task) if envelope and envelope.store_result else None
        return task is not None and self._is_observed(task, state_after(settlement))
