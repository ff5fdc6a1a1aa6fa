"""Warn when a job outlives a time limit that its pool cannot enforce."""

from __future__ import annotations

from collections.abc import Mapping

from taskmq.base.warn_once import warn_once
from taskmq.client.runtime import Runtime
from taskmq.tasks.batching import batch_policy_of
from taskmq.tasks.context import CoroutineContext, TaskContext

__all__ = ["OverrunWatch"]


class OverrunWatch:
    """For pools that run plain functions in threads of the worker's process."""

    def __init__(self, runtime: Runtime, pool: str, running: Mapping[str, TaskContext]) -> None:
        self._runtime = runtime
        self._pool = pool
        self._running = running

    def check_running(self) -> None:
        """Check the jobs that have not ended, and perhaps never will."""
        now = self._runtime.clock.now()
        for context in list(self._running.values()):
            if context.envelope.timeout is None and context.envelope.hard_timeout is None:
                continue
            task = self._runtime.tasks.find(context.task)
            if task is not None and batch_policy_of(task) is None:  # a batch has its own context
                self.check(context, now - context.started_at)

    def check(self, context: TaskContext, elapsed: float) -> None:
        """Warn if ``elapsed`` exceeds a limit. A task that watches its deadline handles it."""
        task, envelope = self._runtime.tasks.find(context.task), context.envelope
        if task is None or task._taskmq_spec.is_async or context.has_read_deadline:
            return
        if isinstance(context, CoroutineContext):  # its async form, which the pool cancels
            return
        name = "hard_timeout" if envelope.timeout is None else "timeout"
        limit = envelope.timeout or envelope.hard_timeout
        if limit is not None and elapsed > limit:
            check = ", or check ctx.remaining() in the task" if name == "timeout" else ""
            warn_once(
                "timeout",
                task.name,
                f"job {context.id} of {task.name} ran past its {name} of {limit:g} s, and the "
                f"{self._pool} pool cannot stop it: run `taskmq worker` without a pool{check}",
            )
