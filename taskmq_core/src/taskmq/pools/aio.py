"""The asyncio pool: runs ``async def`` tasks on one event loop in its own thread.

Waiting deliveries are taken by *runners*: each is an ``asyncio.Task``, and has a slot. It runs one
job after the other as long as none waits for anything; from the first ``await`` at which a job
stands still the task is that job's alone, and ends with it. So a job that has to wait has a task
of its own, and short ones that never wait share one. Each has context variables of its own.

A coroutine is interrupted by cancelling it, which is how asyncio does it: ``CancelledError`` comes
out of the ``await`` that it waits at. Each reason (its ``timeout`` is over, it was revoked or its
lease is lost, the worker has no more time) cancels it once. If the cancellation comes out of the
task, the attempt ends for that reason; a task that swallows it goes on, and what it returns counts.

Tasks that are plain functions run in threads beside the loop, each in a slot like any other.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextvars import Context
from functools import partial
from typing import Any, cast

from taskmq.errors import ReleaseJob
from taskmq.execution.executor import Attempt, Executor, Outcome
from taskmq.transport import Delivery

from .base import Done, Execute, InProcess, internal_error_outcome
from .cancellation import CoroutineCanceller, soon
from .helper_threads import HelperThreads

__all__ = ["AsyncioPool"]

logger = logging.getLogger("taskmq.pools")

CLEANUP_TIMEOUT = 0.3
"""Seconds that coroutines have to clean up when they are ended with the worker."""

TURN = 0.001
"""Seconds of work that a runner does before others get to run in the loop."""

REFERENCE = b'"codec":"offloaded"'
"""Occurs in every envelope whose arguments are in a payload store. One that has it elsewhere loses
a few microseconds."""

LoopFactory = Callable[[], asyncio.AbstractEventLoop]


class AsyncioPool(InProcess):
    """``concurrency`` coroutines at once, in one thread.

    ``executor`` runs the jobs: this pool needs more of it than that it can execute one. A daemon
    thread, as in the threads pool, so that a task that blocks it cannot keep a process alive.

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
    ) -> None:
        self.slots = concurrency
        self._executor = executor
        self._new_event_loop = new_event_loop
        self._host_loop = host_loop
        self._loop: asyncio.AbstractEventLoop | None = None
        self._drained = threading.Event()
        self._pending: deque[Delivery] = deque()
        # The following belong to the thread of the loop.
        self._taken = 0  # slots
        self._fresh = 0  # runners whose job does not wait for anything, or that have not begun
        self._wait = True  # jobs do, of late
        self._stopping = False
        self._cancellers: dict[asyncio.Task[None], CoroutineCanceller] = {}
        self._threads = HelperThreads()
        self._thread: threading.Thread | None = None
        self._done: Done

    @property
    def loop(self) -> asyncio.AbstractEventLoop | None:
        """The loop that runs the jobs, from `start` on."""
        return self._loop

    def start(self, execute: Execute, done: Done) -> None:
        """``execute`` is not used: see the class."""
        self._done = done
        if self._host_loop is not None:
            self._loop = self._host_loop
            return
        self._loop = loop = self._new_event_loop()
        self._thread = threading.Thread(
            target=self._run_thread, args=(loop,), name="taskmq-asyncio", daemon=True
        )
        self._thread.start()

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        self._pending.extend(deliveries)
        self._soon(self._fill)

    def unstarted(self) -> int:
        return len(self._pending)

    def withdraw(self) -> list[Delivery]:
        withdrawn: list[Delivery] = []
        while (delivery := self._next()) is not None:
            withdrawn.append(delivery)
        return withdrawn

    def turn(self) -> None:
        """Nothing: the loop has its own thread."""

    def abort(self) -> list[Delivery]:
        """Cancel every coroutine, wait briefly, and return the deliveries that stopped.

        Threads, and coroutines that ignore cancellation, keep running.
        """
        if self._loop is None:
            return []
        given_back: list[Delivery] = []
        ended = threading.Event()
        self._soon(partial(self._abort, self._loop, given_back, ended))
        ended.wait(CLEANUP_TIMEOUT + 0.1)  # not for a task that blocks the loop
        return list(given_back)  # what comes later is left to its lease

    def stop(self, timeout: float) -> bool:
        if self._loop is None:
            return True
        self._soon(self._stop)
        if self._thread is None:
            return self._drained.wait(timeout)
        self._thread.join(timeout)
        return not self._thread.is_alive()

    # -- the thread of the loop --------------------------------------------------------------

    def _run_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        asyncio.set_event_loop(loop)
        while self._taken or not self._stopping:
            try:
                loop.run_forever()
            except BaseException:  # SystemExit in something that a task has started beside itself
                logger.exception("unhandled error in the event loop; the loop continues")
        self._threads.stop()
        _close(loop)

    def _soon(self, call: Callable[[], None]) -> None:
        if self._loop is not None:
            soon(self._loop, call)

    def _stop(self) -> None:
        self._stopping = True
        if self._taken:
            return
        if self._host_loop is None:
            asyncio.get_running_loop().stop()
        else:
            self._threads.stop()
            self._drained.set()

    def _next(self) -> Delivery | None:
        try:
            return self._pending.popleft()
        except IndexError:
            return None

    def _fill(self) -> None:
        """Start runners for pending deliveries. If jobs never suspend, one runner is enough."""
        if self._stopping:
            return
        wanted = min(len(self._pending), self.slots - self._taken)
        if not self._wait:
            wanted = min(wanted, 1 - self._fresh)
        for _ in range(wanted):
            self._taken += 1
            self._start_runner(None)

    def _start_runner(self, first: Attempt | None) -> None:
        """In a slot that is taken."""
        self._fresh += 1
        loop = asyncio.get_running_loop()
        Context().run(loop.create_task, self._run_jobs(loop, first))

    async def _run_jobs(self, loop: asyncio.AbstractEventLoop, first: Attempt | None) -> None:
        task = cast("asyncio.Task[None]", asyncio.current_task())
        canceller = CoroutineCanceller(
            loop
        )  # of the job that will stand still: no other has used it up
        spent = 0.0
        todo: Attempt | Delivery | None = first or self._next()
        while todo is not None:
            variables = Context()
            step = variables.run(self._begin, todo, canceller)
            if isinstance(step, Outcome):
                self._done(step)
                self._wait = False
                spent += step.runtime
                if spent >= TURN or not _is_as_new(task):
                    break
            elif isinstance(step, Suspended):
                self._fresh -= 1
                await self._await_job(step, task, canceller, variables)
                self._free()
                return
            elif self._taken < self.slots:
                self._taken += 1
            else:  # its slot is that of a thread now
                self._fresh -= 1
                return
            todo = self._next()
        self._fresh -= 1
        self._free()

    def _begin(
        self, todo: Attempt | Delivery, canceller: CoroutineCanceller
    ) -> Outcome | Suspended | None:
        """Run a job until it first suspends or finishes. ``None`` if it moved to a thread."""
        if isinstance(todo, Attempt):
            attempt = todo
        elif REFERENCE in todo.envelope:  # its arguments have to be fetched, which may take long
            self._threads.run(partial(self._fetch, todo))
            return None
        else:
            admitted = self._admit(todo)
            if isinstance(admitted, Outcome):
                return admitted
            attempt = admitted
        if not attempt.task.is_async:
            self._threads.run(partial(self._run_sync, attempt))
            return None
        coroutine = self._executor.run_async(attempt, canceller)
        try:
            return Suspended(attempt.delivery, coroutine, coroutine.send(None))
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome
        except BaseException as error:
            return internal_error_outcome(attempt.delivery, error)

    async def _await_job(
        self,
        rest: Suspended,
        task: asyncio.Task[None],
        canceller: CoroutineCanceller,
        variables: Context,
    ) -> None:
        """Wait for a suspended job and report its outcome."""
        self._wait = True
        if self._pending:
            self._fill()
        self._cancellers[task] = canceller
        canceller.attach(task)
        try:
            outcome = await Continuation(rest, variables)
        except BaseException as error:
            outcome = internal_error_outcome(rest.delivery, error)
        del self._cancellers[task]
        if isinstance(canceller.ended_by, ReleaseJob) and canceller.given_back is not None:
            canceller.given_back.append(rest.delivery)  # which says all
        else:
            self._done(outcome)

    def _admit(self, delivery: Delivery) -> Attempt | Outcome:
        try:
            return self._executor.admit(delivery)
        except Exception as error:
            return internal_error_outcome(delivery, error)

    def _free(self) -> None:
        self._taken -= 1
        if self._pending:
            self._fill()
        if self._stopping:
            self._stop()

    def _abort(
        self,
        loop: asyncio.AbstractEventLoop,
        given_back: list[Delivery],
        ended: threading.Event,
    ) -> None:
        waiter = loop.create_task(self._end_all(given_back))
        waiter.add_done_callback(lambda task: ended.set())

    async def _end_all(self, given_back: list[Delivery]) -> None:
        for canceller in self._cancellers.values():
            canceller.give_back(given_back)
        if self._cancellers:
            await asyncio.wait(list(self._cancellers), timeout=CLEANUP_TIMEOUT)

    # -- the threads beside it ---------------------------------------------------------------

    def _fetch(self, delivery: Delivery) -> None:
        attempt = self._admit(delivery)
        self._soon(partial(self._fetched, attempt))

    def _fetched(self, attempt: Attempt | Outcome) -> None:
        """In the thread of the loop again."""
        self._threads.busy -= 1
        if isinstance(attempt, Outcome):
            self._done(attempt)
            self._free()
        elif attempt.task.is_async:
            self._start_runner(attempt)
        else:
            self._threads.run(partial(self._run_sync, attempt))

    def _run_sync(self, attempt: Attempt) -> None:
        try:
            outcome = Context().run(self._executor.run, attempt)
        except BaseException as error:  # an interrupt belongs to the main thread, not here
            outcome = internal_error_outcome(attempt.delivery, error)
        self._done(outcome)
        self._soon(self._free_thread)

    def _free_thread(self) -> None:
        self._threads.busy -= 1
        self._free()


class Suspended:
    """A suspended coroutine and the object that it awaits."""

    __slots__ = ("awaited", "coroutine", "delivery")

    def __init__(
        self, delivery: Delivery, coroutine: Coroutine[Any, Any, Outcome], awaited: object
    ) -> None:
        self.delivery = delivery
        self.coroutine = coroutine
        self.awaited = awaited


class Continuation:
    """The rest of a coroutine, to be awaited; its steps see its own context variables."""

    __slots__ = ("_rest", "_variables")

    def __init__(self, rest: Suspended, variables: Context) -> None:
        self._rest = rest
        self._variables = variables

    def __await__(self) -> Generator[object, Any, Outcome]:
        coroutine, run = self._rest.coroutine, self._variables.run
        awaited = self._rest.awaited
        while True:
            error: BaseException | None = None
            try:
                value = yield awaited
            except BaseException as thrown:
                error = thrown
            try:
                if error is None:
                    awaited = run(coroutine.send, value)
                else:
                    awaited = run(coroutine.throw, error)
            except StopIteration as end:
                outcome: Outcome = end.value
                return outcome
            finally:
                error = None  # no ring of frame and traceback


def _is_as_new(task: asyncio.Task[None]) -> bool:
    """Whether the task can be reused: the previous job may have cancelled it."""
    return sys.version_info >= (3, 11) and not task.cancelling()


def _close(loop: asyncio.AbstractEventLoop) -> None:
    """End what tasks have started in the loop and left there, and close it."""
    left = asyncio.all_tasks(loop)
    for task in left:
        task.cancel()
    if left:
        loop.run_until_complete(asyncio.wait(left, timeout=CLEANUP_TIMEOUT))
    loop.run_until_complete(loop.shutdown_asyncgens())
    asyncio.set_event_loop(None)
    loop.close()
