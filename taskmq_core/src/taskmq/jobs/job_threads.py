"""The threads in which an async job runs the application's blocking code. See ADR 47."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from typing import Any, ParamSpec, Protocol, TypeVar

from taskmq.base.threads.store_threads import EXECUTOR_SIZE, run_call
from taskmq.base.threads.supervision import SupervisedThread

from .active_job import job_threads

__all__ = ["JobThreads", "ThreadResources", "job_threads"]

P = ParamSpec("P")
R = TypeVar("R")


class ThreadResources(Protocol):
    """Manages what the calling thread has open, such as database connections."""

    def start(self) -> None:
        """The calling thread has started, and belongs to one job."""

    def after_call(self) -> bool:
        """Release what the next call does not need. Returns whether a transaction is open."""

    def close(self) -> None:
        """The thread ends."""

    def waiting_caller(self) -> Executor | None:
        """The executor of a thread that is blocked until the running coroutine ends, if any."""


class _Thread(Executor):
    """Runs calls in order. The thread starts with the first, and stops once its job has ended."""

    def __init__(self, resources: ThreadResources, has_job_ended: bool) -> None:
        self.unfinished = 0
        self.is_in_transaction = False
        self._resources = resources
        self._has_job_ended = has_job_ended
        self._changed = threading.Condition()
        self._calls: deque[tuple[Callable[[], Any], Future[Any]]] = deque()
        self._stopped: Future[None] | None = None

    def submit(self, fn: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> Future[R]:
        future: Future[R] = Future()
        with self._changed:
            if self._stopped is None:  # also for a background task that has outlived the job
                SupervisedThread(self._run, "taskmq-job-thread", can_drain=False).start()
                self._stopped = Future()
                self._stopped.set_running_or_notify_cancel()
            self.unfinished += 1
            self._calls.append((partial(fn, *args, **kwargs), future))
            self._changed.notify()
        return future

    def end(self) -> Future[None] | None:
        with self._changed:
            self._has_job_ended = True
            self._changed.notify()
            return self._stopped

    def _run(self) -> None:
        self._resources.start()
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._calls or self._has_job_ended)
                if not self._calls:
                    stopped, self._stopped, self.is_in_transaction = self._stopped, None, False
                    break
                call = self._calls.popleft()
            report = run_call(*call)
            self.is_in_transaction = self._resources.after_call()
            with self._changed:
                self.unfinished -= 1
            report()
            del call, report  # do not keep the result while idle
        self._resources.close()
        if stopped is not None:
            stopped.set_result(None)


class JobThreads:
    """One job's threads. No other job uses them, so thread-local state is the job's own."""

    def __init__(self, resources: ThreadResources) -> None:
        self._resources = resources
        self._main: _Thread | None = None
        self._for_steps: list[_Thread] = []
        self._has_ended = False

    @property
    def main(self) -> Executor:
        """The thread for calls that rely on each other's state."""
        self._main = self._main or _Thread(self._resources, self._has_ended)
        return self._main

    def with_transaction(self) -> Executor | None:
        """The thread in which the running coroutine may have a transaction open, if any."""
        found = (each for each in (self._main, *self._for_steps) if each and each.is_in_transaction)
        return self._resources.waiting_caller() or next(found, None)

    def for_step(self) -> Executor:
        """A thread beside the main one, unless a transaction is open."""
        if (thread := self.with_transaction()) is not None:
            return thread
        best = min(self._for_steps, key=lambda each: each.unfinished, default=None)
        if best is None or (best.unfinished and len(self._for_steps) < EXECUTOR_SIZE):
            self._for_steps.append(best := _Thread(self._resources, self._has_ended))
        return best

    def end(self) -> list[Future[None]]:
        """Stop the threads after their calls. Returns the ends to wait for: a step that is still
        running does not delay the job's outcome."""
        self._has_ended = True
        ends = [(each.end(), each.unfinished) for each in self._for_steps]
        idle = [end for end, unfinished in ends if not unfinished]
        return list(filter(None, [self._main.end() if self._main else None, *idle]))
