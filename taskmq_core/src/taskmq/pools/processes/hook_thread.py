"""Run hooks in the worker for a child's jobs: task hooks of lost jobs, and worker hooks.

Hooks may be slow, so they have their own thread and the supervisor never waits for them. They run
in the order in which they were requested.
"""

from __future__ import annotations

import logging
import queue
import threading
import time
from collections.abc import Callable, Sequence
from contextvars import copy_context
from functools import partial

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import Interrupted, JobCancelled
from taskmq.execution.executor import Executor, Outcome, internal_error_outcome
from taskmq.hooks import WorkerHook
from taskmq.pools.base import Done
from taskmq.transport import Delivery, Settlement

__all__ = ["HookThread"]

logger = logging.getLogger("taskmq.pools")


class HookThread:
    """Starts on first use. Outcomes go to ``done``."""

    def __init__(self, executor: Executor, hooks: Sequence[WorkerHook], done: Done) -> None:
        self._executor = executor
        self._hooks = hooks
        self._done = done
        self._calls: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def settle(
        self,
        delivery: Delivery,
        cause: Interrupted | JobCancelled,
        runtime: float,
        kept: Settlement | None = None,
    ) -> None:
        """Compute the outcome of a job that ``cause`` ended after ``runtime`` seconds. See
        `Executor.conclude`."""
        self._put(partial(self._conclude, delivery, cause, runtime, time.time() - runtime, kept))

    def pass_on(self, outcome: Outcome) -> None:
        """Deliver an outcome after the pending hooks. Its job counts against the worker's prefetch
        limit until then, which bounds the queue."""
        self._put(partial(self._done, outcome))

    def child_message(self, delivery: Delivery, message: bytes) -> None:
        for hook in self._hooks:
            self._put(partial(hook.on_child_message, delivery, message))

    def soft_timeout(self, delivery: Delivery, seconds: float) -> None:
        for hook in self._hooks:
            self._put(partial(hook.on_soft_timeout, delivery, seconds))

    def stop(self, timeout: float) -> bool:
        """Finish the pending calls; false if that takes longer than ``timeout`` seconds."""
        if self._thread is None:
            return True
        self._calls.put(None)
        self._thread.join(timeout)
        return not self._thread.is_alive()

    def _put(self, call: Callable[[], None]) -> None:
        if self._thread is None:
            self._thread = SupervisedThread(self._run, "taskmq-hooks", can_drain=False)
            self._thread.start()
        self._calls.put(call)

    def _run(self) -> None:
        while (call := self._calls.get()) is not None:
            try:
                call()
            except BaseException:  # SystemExit too: the other jobs still need this thread
                logger.exception("a worker hook failed")

    def _conclude(
        self,
        delivery: Delivery,
        cause: Interrupted | JobCancelled,
        runtime: float,
        started_at: float,
        kept: Settlement | None,
    ) -> None:
        try:
            kept = kept or self._executor.recover(delivery, cause, started_at)
            outcome = copy_context().run(self._executor.conclude, delivery, cause, runtime, kept)
        except BaseException as error:
            outcome = internal_error_outcome(delivery, error)
        self._done(outcome)
