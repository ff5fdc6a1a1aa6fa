"""One run of an ``async def`` Celery task in the asyncio pool.

The body runs on the event loop. The tracer's steps before and after it run in the run's own
context: on the loop if a `LoopPolicy` allows that, and otherwise in a thread.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

from celery._bridge.execution.coroutines import Steps, current_run
from celery.utils.task_stacks import use_context
from taskmq import TaskContext
from taskmq.errors import HardTimeLimit
from taskmq.frontend.running import Killed
from taskmq.frontend.workers import UNWIND_GRACE

from .body import Body, Ending
from .loop_policy import LoopPolicy
from .loop_threads import LoopThreads

__all__ = ["TaskRun"]

logger = logging.getLogger("celery.worker.request")

CLEANUP_TIMEOUT = 1.0
"""Seconds that a cancelled body has to end. After that its slot is freed without it."""
END_TIME = 0.25
"""Seconds for the tracer's steps after an abandoned body."""
MAX_DEFERRED = 100
"""With this many calls waiting, a new call replaces the last one if they have the same key."""


class TaskRun:
    """Create it on the loop. See `celery._bridge.execution.coroutines.PoolRun`."""

    def __init__(self, job: TaskContext, threads: LoopThreads, policy: LoopPolicy | None) -> None:
        self.loop = asyncio.get_running_loop()
        self._job = job
        self._threads = threads
        self._policy = policy
        self._loop_thread = threading.get_ident()
        self._held_thread: int | None = None
        use_context()
        self._variables = copy_context()
        self._variables.run(current_run.set, self)
        self._body: Body | None = None
        self._timers: list[asyncio.TimerHandle] = []
        self._on_body_end: Callable[[Ending], None] | None = None
        self._kill_cause: BaseException | None = None
        self._ending: Ending | None = None
        self._wakeup: asyncio.Future[None] = self.loop.create_future()
        self._deferred: deque[tuple[Callable[[], object], object]] = deque()
        self._deferred_lock = threading.Lock()
        self._deferred_error: BaseException | None = None

    def start(self, steps: Steps) -> None:
        """Drive ``steps``. No thread is held while the body runs."""
        if self._policy is not None and self._policy.may_start(self._job):
            self._resume_on_loop(steps, None)
        else:
            self._resume_in_thread(steps, Ending())

    def start_blocking(self, call: Callable[[], object], threads: LoopThreads) -> None:
        """Give ``call`` a thread of its own, in which it can use `wait_for_body`."""

        def hold_thread() -> object:
            self._held_thread = threading.get_ident()
            try:
                return call()
            finally:
                self._held_thread = None

        threads.run(partial(self._variables.run, hold_thread), self._finish)

    async def result(self) -> Any:
        """Wait for the run. A cancellation kills the body; the tracer still runs to its end."""
        cancellation = None
        while self._ending is None:
            try:
                await self._wakeup
            except asyncio.CancelledError as error:
                cancellation, self._wakeup = error, self.loop.create_future()
                cause = error.args[0] if error.args else None  # the pool passes it
                self._kill(cause if isinstance(cause, BaseException) else error)
        ending, self._ending = self._ending, None
        if cancellation is not None and isinstance(ending.error, Killed):
            raise cancellation  # the pool converts it to its cause
        return ending.result()

    # -- for the task's code -------------------------------------------------------------------

    def is_on_loop(self) -> bool:
        return threading.get_ident() == self._loop_thread

    def holds_this_thread(self) -> bool:
        return threading.get_ident() == self._held_thread

    def wait_for_body(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        ended: SimpleQueue[Ending] = SimpleQueue()
        self.loop.call_soon_threadsafe(self._start_body, coroutine, copy_context(), ended.put)
        return self._with_deferred(ended.get()).result()

    def defer(self, call: Callable[[], object], key: object = None) -> None:
        waiting = self._deferred
        entry = partial(copy_context().run, call), key
        if key is not None and len(waiting) >= MAX_DEFERRED and waiting[-1][1] == key:
            waiting[-1] = entry
            return
        waiting.append(entry)
        if len(waiting) == 1:
            self._threads.run(self._make_deferred_calls, lambda _: None)

    # -- in threads ----------------------------------------------------------------------------

    def _advance(self, steps: Steps, ending: Ending) -> Ending | Coroutine[Any, Any, Any] | None:
        value, error = self._with_deferred(ending)
        try:
            return steps.send(value) if error is None else steps.throw(error)
        except StopIteration as end:
            return Ending(end.value)

    def _make_deferred_calls(self) -> None:
        with self._deferred_lock:
            while self._deferred:
                try:
                    self._deferred[0][0]()
                except BaseException as error:
                    self._deferred_error = self._deferred_error or error
                self._deferred.popleft()

    def _with_deferred(self, ending: Ending) -> Ending:
        """Finish the deferred calls. The first error among them counts as the body's."""
        self._make_deferred_calls()
        error, self._deferred_error = self._deferred_error, None
        return ending if error is None or isinstance(ending.error, Killed) else Ending(error=error)

    # -- on the loop ---------------------------------------------------------------------------

    def _resume_after_body(self, steps: Steps, ending: Ending) -> None:
        if self._may_end_on_loop(ending):
            self._resume_on_loop(steps, ending.value)
        else:
            self._resume_in_thread(steps, ending)

    def _may_end_on_loop(self, ending: Ending) -> bool:
        # In this order: a deferred call leaves the queue after it has recorded its error.
        has_deferred = bool(self._deferred) or self._deferred_error is not None
        if self._policy is None or ending.error is not None or has_deferred:
            return False
        try:
            return self._variables.run(self._policy.may_end, self._job, ending.value)
        except Exception:  # such as a backend that cannot be created; the tracer reports it
            return False

    def _resume_on_loop(self, steps: Steps, value: object) -> None:
        try:
            step = Ending(self._variables.run(steps.send, value))
        except StopIteration as end:
            self._finish(Ending(end.value))
        except BaseException as error:
            self._finish(Ending(error=error))
        else:
            self._advanced(steps, step)

    def _resume_in_thread(self, steps: Steps, ending: Ending) -> None:
        advance = partial(self._variables.run, self._advance, steps, ending)
        self._threads.run(advance, partial(self._advanced, steps))

    def _advanced(self, steps: Steps, step: Ending) -> None:
        if step.error is not None:
            self._finish(step)
        elif isinstance(step.value, Ending):
            self._finish(step.value)
        elif step.value is None:
            self._resume_in_thread(steps, step)
        else:
            self._start_body(step.value, self._variables, partial(self._resume_after_body, steps))

    def _start_body(
        self,
        coroutine: Coroutine[Any, Any, Any],
        variables: Context,
        on_end: Callable[[Ending], None],
    ) -> None:
        self._on_body_end = on_end
        if self._kill_cause is not None:
            coroutine.close()
            self._body_ended(Ending())
            return
        soft, hard = self._job.envelope.timeout, self._job.envelope.hard_timeout
        self._body = Body(coroutine, variables, self._body_ended, is_interruptible=bool(soft))
        if self._timers:  # a wrapper runs the body a second time
            return
        if soft:
            self._timers.append(self.loop.call_later(soft, self._interrupt))
        if hard:
            cause = HardTimeLimit(f"hard_timeout of {hard:g} s is over", hard)
            self._timers.append(self.loop.call_later(hard, self._kill, cause))

    def _body_ended(self, ending: Ending) -> None:
        on_end, self._on_body_end, self._body = self._on_body_end, None, None
        if on_end is not None:
            on_end(ending if self._kill_cause is None else Ending(error=Killed(self._kill_cause)))

    def _interrupt(self) -> None:
        if self._body is not None and self._kill_cause is None:
            self._body.interrupt()

    def _kill(self, cause: BaseException) -> None:
        is_first, self._kill_cause = self._kill_cause is None, cause
        if is_first and self._body is not None:
            self._body.cancel()
            # At a shutdown, this run must end while the pool still waits for it.
            grace = UNWIND_GRACE - END_TIME if self._job.is_interrupted else CLEANUP_TIMEOUT
            self._timers.append(self.loop.call_later(grace, self._abandon, grace))

    def _abandon(self, grace: float) -> None:
        if self._body is None:
            return
        logger.warning(
            "Task %s[%s] has not ended %g s after it was cancelled, and may still be running. "
            "It must not suppress asyncio.CancelledError.",
            self._job.task,
            self._job.id,
            grace,
        )
        self._body.cancel()
        self._body_ended(Ending())

    def _finish(self, ending: Ending) -> None:
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        self._ending = ending
        self._variables = Context()  # break the reference cycle
        if not self._wakeup.done():
            self._wakeup.set_result(None)
