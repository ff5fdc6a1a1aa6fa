"""The asyncio pool: runs ``async def`` tasks on one event loop in its own thread.

Pending deliveries are taken by *runners*. Each runner is an ``asyncio.Task`` that occupies a slot.
It runs jobs one after another until a job suspends at an ``await``. The runner then belongs to that
job and ends with it. So a job that suspends has its own ``asyncio.Task``, and short jobs that never
suspend share one. Every job has its own context variables.

A coroutine is interrupted by cancellation, which raises ``CancelledError`` at its current
``await``. Each cause (``timeout``, revocation or a lost lease, the shutdown timeout) cancels it
once. If the error propagates out of the task, the attempt ends with that cause. A task that
suppresses it continues, and its result counts, except at shutdown.

Synchronous tasks run in helper threads, and each occupies a slot like any other job. With a
``thread_limit``, the worker submits only as many of them as the `ThreadBudget` allows.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
import time
import types
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextvars import Context
from functools import partial
from typing import Any, cast

from taskmq.base.threads.renewing_executor import RenewingExecutor
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.execution.executor import (
    Attempt,
    Executor,
    Outcome,
    internal_error_outcome,
    runs_on_loop,
)
from taskmq.execution.interruption import UNWIND_GRACE
from taskmq.jobs.envelope import TIME_LIMIT_MARKER
from taskmq.transport import Delivery

from .base import ChildRunner, Done, Execute, InProcess, was_interrupted
from .cancellation import CoroutineCanceller, call_soon
from .helper_threads import HelperThreads
from .thread_budget import ThreadBudget

__all__ = ["AsyncioPool"]

logger = logging.getLogger("taskmq.pools")

CLEANUP_TIMEOUT = 0.3
"""Seconds that the background tasks of jobs have to clean up when the loop closes."""

TIME_SLICE = 0.001
"""Seconds of work after which a runner yields to the event loop."""

OFFLOADED_MARKER = b'"codec":"offloaded"'
"""Occurs in every envelope whose arguments are in a payload store. A false match only costs a few
microseconds.
"""

LoopFactory = Callable[[], asyncio.AbstractEventLoop]
Suspended = tuple[Delivery, Coroutine[Any, Any, Outcome], object]
"""A job, its suspended coroutine, and the object that it awaits."""


class AsyncioPool(InProcess):
    """Runs up to ``concurrency`` coroutines in one thread.

    The pool takes the whole ``executor`` because it admits and runs a job in separate steps. Its
    thread is a daemon, as in the threads pool, so a task that blocks it cannot keep the process
    alive.

    With ``host_loop``, the pool uses that running loop instead, and leaves it running.
    """

    runs_coroutines = True
    inline = False

    def __init__(
        self,
        concurrency: int,
        executor: Executor,
        new_event_loop: LoopFactory = asyncio.new_event_loop,
        host_loop: asyncio.AbstractEventLoop | None = None,
        thread_limit: int | None = None,
    ) -> None:
        self.slots = concurrency
        self.child_runner: ChildRunner | None = None
        self._executor = executor
        self._new_event_loop = new_event_loop
        self._host_loop = host_loop
        self._loop: asyncio.AbstractEventLoop | None = None
        self._drained = threading.Event()
        self._pending: deque[Delivery] = deque()
        self.thread_budget: ThreadBudget | None = None
        if thread_limit is not None and thread_limit < concurrency:
            self.thread_budget = ThreadBudget(thread_limit, executor.needs_thread)
        self._pinged_at: float | None = None
        # Only the event loop's thread uses the following attributes.
        self._busy_slots = 0  # occupied slots
        self._unsuspended_runners = (
            0  # runners that have not started, or whose job has not suspended
        )
        self._jobs_suspend = True  # whether recent jobs have suspended
        self._stopping = False
        self._cancellers: dict[asyncio.Task[None], CoroutineCanceller] = {}
        self._threads = HelperThreads(thread_limit)  # for plain tasks
        self._fetchers = HelperThreads(thread_limit)
        self._thread: threading.Thread | None = None
        self._done: Done

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The event loop that runs the jobs; ``None`` before `start`."""
        return self._loop

    def start(self, execute: Execute, done: Done) -> None:
        """``execute`` is unused: the pool calls its executor directly."""
        budget = self.thread_budget
        self._done = done if budget is None else partial(_return_thread, budget, done)
        if self._host_loop is not None:
            self._loop = self._host_loop
            return
        self._loop = loop = self._new_event_loop()
        loop.set_default_executor(RenewingExecutor(thread_name_prefix="asyncio"))
        self._thread = SupervisedThread(
            self._run_thread, "taskmq-asyncio", (loop,), can_drain=False
        )
        self._thread.start()

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        if self.thread_budget is not None:
            self.thread_budget.add(deliveries)
        self._pending.extend(deliveries)
        self._call_soon(self._fill)

    def unstarted(self) -> int:
        return len(self._pending)

    def withdraw(self) -> list[Delivery]:
        withdrawn = list(iter(self._next, None))
        if self.thread_budget is not None:
            self.thread_budget.remove(withdrawn)
        return withdrawn

    def turn(self) -> None:
        """Do nothing: the event loop has its own thread."""

    def blocked_for(self) -> float:
        """See `taskmq.pools.base.CanBlock`."""
        pinged_at = self._pinged_at
        if pinged_at is None:
            self._pinged_at = time.monotonic()
            self._call_soon(self._answer_ping)
        return 0.0 if pinged_at is None or self._stopping else time.monotonic() - pinged_at

    def abort(self) -> list[Delivery]:
        """Cancel every coroutine, wait for them to unwind, and return the deliveries that stopped.

        Threads, and coroutines that ignore cancellation, keep running.
        """
        if self._loop is None:
            return []
        released: list[Delivery] = []
        ended = threading.Event()
        self._call_soon(partial(self._abort, self._loop, released, ended))
        ended.wait(UNWIND_GRACE + CLEANUP_TIMEOUT)  # time out if a task blocks the event loop
        return list(released)  # jobs that stop later are redelivered when their leases expire

    def terminate(self, job_id: str) -> None:
        """Cancel a job's coroutine. A thread cannot be interrupted."""
        self._call_soon(partial(self._terminate, job_id))

    def stop(self, timeout: float) -> bool:
        if self._loop is None:
            return True
        self._call_soon(self._stop)
        if self._thread is None:
            return self._drained.wait(timeout)
        self._thread.join(timeout)
        return not self._thread.is_alive()

    # -- the event loop's thread -------------------------------------------------------------

    def _run_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        while self._busy_slots or not self._stopping:
            try:
                loop.run_forever()
            except BaseException:  # such as SystemExit in a background task that a job created
                logger.exception("unhandled error in the event loop; the loop continues")
        self._stop_threads()
        _close(loop)

    def _call_soon(self, call: Callable[[], None]) -> None:
        if self._loop is not None:
            call_soon(self._loop, call)

    def _answer_ping(self) -> None:
        self._pinged_at = None

    def _stop(self) -> None:
        self._stopping = True
        if self._busy_slots:
            return
        if self._host_loop is None:
            asyncio.get_running_loop().stop()
        else:
            self._stop_threads()
            self._drained.set()

    def _stop_threads(self) -> None:
        self._threads.stop()
        self._fetchers.stop()

    def _next(self) -> Delivery | None:
        try:
            return self._pending.popleft()
        except IndexError:
            return None

    def _fill(self) -> None:
        """Start runners for the pending deliveries that no runner is about to take. If jobs never
        suspend, one runner is enough."""
        if self._stopping:
            return
        takers = len(self._pending) if self._jobs_suspend else min(1, len(self._pending))
        for _ in range(min(takers - self._unsuspended_runners, self.slots - self._busy_slots)):
            self._busy_slots += 1
            self._start_runner(None)

    def _start_runner(self, first: Attempt | None) -> None:
        """Start a runner in a slot that the caller has already counted as occupied."""
        self._unsuspended_runners += 1
        loop = asyncio.get_running_loop()
        Context().run(loop.create_task, self._run_jobs(loop, first))

    async def _run_jobs(self, loop: asyncio.AbstractEventLoop, first: Attempt | None) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        # Shared until a job suspends: jobs that never suspend leave it unused.
        canceller = CoroutineCanceller(loop, has_hard_limits=self.child_runner is not None)
        spent = 0.0
        job: Attempt | Delivery | None = first or self._next()
        while job is not None:
            variables = self._new_context()
            step = variables.run(self._begin, job, canceller)
            if isinstance(step, Outcome):
                self._done(step)
                self._jobs_suspend = False
                spent += step.runtime
                if spent >= TIME_SLICE or not _is_reusable(task):
                    break
            elif step is not None:
                self._unsuspended_runners -= 1
                await self._await_job(step, task, canceller, variables)
                self._free_slot()
                return
            elif self._busy_slots < self.slots:
                self._busy_slots += 1
            else:  # a helper thread has taken over this runner's slot
                self._unsuspended_runners -= 1
                return
            job = self._next()
        self._unsuspended_runners -= 1
        self._free_slot()

    def _begin(
        self, job: Attempt | Delivery, canceller: CoroutineCanceller
    ) -> Outcome | Suspended | None:
        """Run a job until it first suspends or finishes. ``None`` if it moved to a thread."""
        if isinstance(job, Attempt):
            attempt = job
        elif (
            TIME_LIMIT_MARKER in job.envelope and self.child_runner and self.child_runner.takes(job)
        ):
            self._threads.run(partial(self._run_in_child, self.child_runner, job))
            return None
        elif OFFLOADED_MARKER in job.envelope:  # fetching its arguments may block
            self._fetchers.run(partial(self._fetch, job))
            return None
        else:
            admitted = self._admit(job)
            if isinstance(admitted, Outcome):
                return admitted
            attempt = admitted
        if not runs_on_loop(attempt.task):
            self._run_plain(partial(self._run_sync, attempt))
            return None
        coroutine = self._executor.run_async(attempt, canceller)
        try:
            return attempt.delivery, coroutine, coroutine.send(None)
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome
        except BaseException as error:
            return internal_error_outcome(attempt.delivery, error)

    @types.coroutine
    def _await_job(
        self,
        suspended: Suspended,
        task: asyncio.Task[None],
        canceller: CoroutineCanceller,
        variables: Context,
    ) -> Generator[object, None, None]:
        """Run the rest of a job, each step in the job's own context, and report its outcome."""
        delivery, coroutine, awaited = suspended
        self._jobs_suspend = True
        if len(self._pending) > self._unsuspended_runners:
            self._fill()
        self._cancellers[task] = canceller
        canceller.attach(task)
        try:
            while True:
                thrown: BaseException | None = None
                try:
                    yield awaited
                except BaseException as error:
                    thrown = error
                if thrown is None:
                    awaited = variables.run(coroutine.send, None)
                else:
                    awaited = variables.run(coroutine.throw, thrown)
        except StopIteration as end:
            outcome: Outcome = end.value
        except BaseException as error:
            outcome = internal_error_outcome(delivery, error)
        thrown = None  # break the reference cycle between frame and traceback
        del self._cancellers[task]
        if canceller.released is not None and was_interrupted(outcome):
            canceller.released.append(delivery)  # `abort` reports it, so it needs no outcome
        else:
            self._done(outcome)

    def _admit(self, delivery: Delivery) -> Attempt | Outcome:
        try:
            return self._executor.admit(delivery)
        except Exception as error:
            return internal_error_outcome(delivery, error)

    def _free_slot(self) -> None:
        self._busy_slots -= 1
        if self._pending:
            self._fill()
        if self._stopping:
            self._stop()

    def _terminate(self, job_id: str) -> None:
        for canceller in self._cancellers.values():
            canceller.terminate(job_id)

    def _abort(
        self,
        loop: asyncio.AbstractEventLoop,
        released: list[Delivery],
        ended: threading.Event,
    ) -> None:
        waiter = loop.create_task(self._cancel_all(released))
        waiter.add_done_callback(lambda task: ended.set())

    async def _cancel_all(self, released: list[Delivery]) -> None:
        for canceller in self._cancellers.values():
            canceller.cancel_for_shutdown(released)
        if self._cancellers:
            await asyncio.wait(list(self._cancellers), timeout=UNWIND_GRACE)

    # -- helper threads ----------------------------------------------------------------------

    def _fetch(self, delivery: Delivery) -> None:
        attempt = self._admit(delivery)
        self._call_soon(partial(self._fetched, attempt))

    def _fetched(self, attempt: Attempt | Outcome) -> None:
        """Continue a job in the event loop's thread after its arguments were fetched."""
        self._fetchers.busy -= 1
        if isinstance(attempt, Outcome):
            self._done(attempt)
            self._free_slot()
        elif runs_on_loop(attempt.task):
            self._start_runner(attempt)
        else:
            self._run_plain(partial(self._run_sync, attempt))

    def _new_context(self) -> Context:
        """The context variables with which a job starts."""
        return Context()

    def _run_plain(self, job: Callable[[], None]) -> None:
        """Give a plain job a thread."""
        self._threads.run(job)

    def _run_sync(self, attempt: Attempt) -> None:
        try:
            outcome = self._new_context().run(self._executor.run, attempt)
        except BaseException as error:  # do not let an interrupt end this thread
            outcome = internal_error_outcome(attempt.delivery, error)
        self._done(outcome)
        self._call_soon(self._free_thread)

    def _run_in_child(self, child_runner: ChildRunner, delivery: Delivery) -> None:
        child_runner.run(delivery)
        self._call_soon(self._free_thread)

    def _free_thread(self) -> None:
        self._threads.busy -= 1
        self._free_slot()


def _return_thread(budget: ThreadBudget, done: Done, outcome: Outcome) -> None:
    budget.remove([outcome.settlement.delivery])
    done(outcome)


def _is_reusable(task: asyncio.Task[None]) -> bool:
    """Whether the task can be reused: the previous job may have cancelled it."""
    return sys.version_info >= (3, 11) and not task.cancelling()


def _close(loop: asyncio.AbstractEventLoop) -> None:
    """Cancel the background tasks that jobs left in the event loop, and close it."""
    left = asyncio.all_tasks(loop)
    for task in left:
        task.cancel()
    if left:
        loop.run_until_complete(asyncio.wait(left, timeout=CLEANUP_TIMEOUT))
    loop.run_until_complete(loop.shutdown_asyncgens())
    asyncio.set_event_loop(None)
    loop.close()
