"""A bounded pool of threads that jobs borrow for one call at a time. See ADR 47.

A job that leaves something open in a thread is *pinned* to it. A transaction or session state
makes the job the thread's owner, and no other job's call runs there. A cursor only brings the
job's later calls back to the thread.
"""

from __future__ import annotations

import itertools
import logging
import os
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

from .bounded_waits import this_thread
from .thread_resources import Pin, current_resources

__all__ = ["JOB_THREADS", "STORE_THREADS", "Borrower", "SharedThreads", "current_borrower"]

R = TypeVar("R")

logger = logging.getLogger("taskmq.pools")

EXECUTOR_SIZE = min(32, (os.cpu_count() or 1) + 4)
"""The size of asyncio's default executor."""
IDLE_AFTER = 1.0
"""Seconds without a call after which a thread renews its resources."""
STALLED_AFTER = 1.0
"""Seconds for which no waiting call starts before an owned thread is replaced."""
STALLED = (
    "all %d job threads are in use, and some jobs keep theirs for a transaction or session state "
    "across an await. Starting more threads, which may open more database connections. Put each "
    "transaction in one function, or raise job_threads. This is logged once"
)

_call_numbers = itertools.count()


@dataclass(eq=False, slots=True)
class Borrower:
    """One job's state in a pool. The pool's lock guards it."""

    pins: dict[_Thread, Pin] = field(default_factory=dict)
    used: set[_Thread] = field(default_factory=set)
    ordered: deque[_Call] = field(default_factory=deque)
    """The unfinished calls that run one at a time. Only the first is queued or running."""
    running: int = 0
    has_ended: bool = False

    @property
    def is_in_transaction(self) -> bool:
        return Pin.TRANSACTION in list(self.pins.values())


current_borrower: ContextVar[Borrower | None] = ContextVar("taskmq_borrower", default=None)
"""The running job. An integration sets it if the job's calls can leave something open."""


@dataclass(eq=False, slots=True)
class _Call:
    job: Borrower
    function: Callable[[], Any]
    is_ordered: bool = False
    is_last: bool = False
    future: Future[Any] = field(default_factory=Future)
    number: int = field(default_factory=_call_numbers.__next__)


@dataclass(eq=False, slots=True)
class _Thread:
    inbox: queue.SimpleQueue[_Call | None] = field(default_factory=queue.SimpleQueue)
    pinned_calls: list[_Call] = field(default_factory=list)
    pinned_jobs: set[Borrower] = field(default_factory=set)
    owner: Borrower | None = None
    last_job: Borrower | None = None
    is_busy: bool = False
    is_releasing: bool = False
    is_retiring: bool = False
    long_waits: int = 0
    stopped: Future[None] = field(default_factory=Future)

    @property
    def is_unused(self) -> bool:
        return not (self.is_busy or self.pinned_jobs or self.pinned_calls)

    def next_pinned_call(self) -> _Call | None:
        return next((call for call in self.pinned_calls if self.owner in (None, call.job)), None)

    def is_free_for(self, call: _Call) -> bool:
        if self.is_busy or self.owner not in (None, call.job):
            return False
        pinned = self.next_pinned_call()
        return pinned is None or pinned.number > call.number


class SharedThreads:
    """Up to ``limit`` daemon threads, started on demand. Waiting calls start in order.

    To avoid deadlocks, the limit leaves out threads in a `long_wait`, and owned threads once the
    pool has stalled.
    """

    def __init__(self, name: str, limit: int) -> None:
        self.limit = limit
        self._name = name
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._threads: list[_Thread] = []
        self._waiting: deque[_Call] = deque()
        self._progress_at = 0.0
        self._has_warned = False

    def submit(self, function: Callable[[], R], job: Borrower | None = None) -> Future[R]:
        """Run ``function`` beside the job's other calls. Without a job, it can pin nothing."""
        call = _Call(job or Borrower(), function, is_last=job is None)
        with self._lock:
            self._enqueue(call)
            self._dispatch()
        return call.future

    def submit_in_order(self, function: Callable[[], R], job: Borrower) -> Future[R]:
        """Run ``function`` after the job's earlier calls of this method."""
        call = _Call(job, function, is_ordered=True)
        with self._lock:
            job.ordered.append(call)
            if len(job.ordered) == 1:
                self._enqueue(call)
                self._dispatch()
        return call.future

    def end(self, job: Borrower) -> list[Future[None]]:
        """Release the job's resources. Returns the releases that are not behind another call."""
        releases = []
        with self._lock:
            job.has_ended = True
            for thread in self._threads:
                if thread in job.pins or thread.last_job is job:
                    call = _Call(job, lambda: None, is_last=True)
                    if thread.is_free_for(call):
                        releases.append(call.future)
                        self._start(call, thread)
                    else:
                        thread.pinned_calls.append(call)
        return releases

    def retire(self) -> list[Future[None]]:
        """Stop each thread once no job uses it. Returns the ends that wait for no job's call."""
        ends = []
        with self._lock:
            for thread in list(self._threads):
                thread.is_retiring = True
                if thread.is_unused or (thread.is_busy and thread.is_releasing):
                    ends.append(thread.stopped)
                if thread.is_unused:
                    self._stop(thread)
        return ends

    # -- with the lock -----------------------------------------------------------------------

    def _enqueue(self, call: _Call) -> None:
        pins = call.job.pins
        thread = max(pins, key=pins.__getitem__, default=None)
        if thread is not None and (call.is_ordered or thread.owner is call.job):
            thread.pinned_calls.append(call)
            return
        if not self._waiting:
            self._progress_at = time.monotonic()
        self._waiting.append(call)

    def _dispatch(self) -> None:
        while self._waiting and (free := self._thread_for(self._waiting[0])) is not None:
            self._progress_at = time.monotonic()
            self._start(self._waiting.popleft(), free)
        for thread in self._threads:
            if not thread.is_busy and (call := thread.next_pinned_call()) is not None:
                thread.pinned_calls.remove(call)
                self._start(call, thread)

    def _thread_for(self, call: _Call) -> _Thread | None:
        """Prefer the job's own thread, then an unused or new one, then one with others' cursors."""
        job = call.job
        best = max(
            (thread for thread in self._threads if thread.is_free_for(call)),
            key=lambda each: (each in job.pins, not each.pinned_jobs, each.last_job is job),
            default=None,
        )
        if best is not None and (best in job.pins or not best.pinned_jobs):
            return best
        if len(self._counted()) < self.limit or (best is None and self._is_stalled()):
            return self._add_thread() or best
        return best

    def _counted(self) -> list[_Thread]:
        return [thread for thread in self._threads if not thread.long_waits]

    def _is_stalled(self) -> bool:
        if time.monotonic() - self._progress_at < STALLED_AFTER:
            return False
        if sum(thread.owner is None for thread in self._counted()) >= self.limit:
            return False
        if not self._has_warned:
            self._has_warned = True
            logger.warning(STALLED, self.limit)
        return True

    def _is_surplus(self) -> bool:
        """Whether a thread should stop. One stays beside the owned ones, or each call would have
        to wait for another stall."""
        counted = self._counted()
        return len(counted) > self.limit and sum(each.owner is None for each in counted) > 1

    def _add_thread(self) -> _Thread | None:
        """``None`` if the system refuses a thread. The calls then wait for the existing ones."""
        thread = _Thread()
        try:
            threading.Thread(target=self._run, args=[thread], name=self._name, daemon=True).start()
        except RuntimeError:
            if self._threads:
                return None
            self._waiting.popleft().job.ordered.clear()
            raise
        self._threads.append(thread)
        return thread

    def _start(self, call: _Call, thread: _Thread) -> None:
        thread.is_busy, thread.is_releasing, thread.last_job = True, call.is_last, call.job
        call.job.running += 1
        thread.inbox.put(call)

    def _stop(self, thread: _Thread) -> None:
        self._threads.remove(thread)
        thread.inbox.put(None)

    def _finish(self, call: _Call, thread: _Thread, pin: Pin) -> None:
        job = call.job
        job.running -= 1
        if pin is Pin.NONE:
            job.pins.pop(thread, None)
            thread.pinned_jobs.discard(job)
        else:
            job.pins[thread] = pin
            thread.pinned_jobs.add(job)
        thread.is_busy, thread.owner = False, job if pin > Pin.CURSOR else None
        if call.is_ordered:
            job.ordered.popleft()
            if job.ordered:
                self._enqueue(job.ordered[0])
        if thread.is_unused and (thread.is_retiring or self._is_surplus()):
            self._stop(thread)
        self._dispatch()

    # -- in a thread of the pool -------------------------------------------------------------

    def _run(self, thread: _Thread) -> None:
        this_thread.uncounted = partial(self._uncounted, thread)
        while (call := self._next_call(thread)) is not None:
            self._make(call, thread)
            del call  # do not keep its result while idle
        current_resources().close()
        thread.stopped.set_result(None)

    def _next_call(self, thread: _Thread) -> _Call | None:
        while True:
            try:
                return thread.inbox.get(timeout=IDLE_AFTER)
            except queue.Empty:
                if thread.owner is None:
                    current_resources().renew()
                    return thread.inbox.get()
            with self._lock:
                self._dispatch()  # the pool may have stalled

    def _make(self, call: _Call, thread: _Thread) -> None:
        resources, job = current_resources(), call.job
        if thread not in job.used:
            job.used.add(thread)
            resources.renew()
        report: Callable[[], None] | None = None
        if call.future.set_running_or_notify_cancel():
            try:
                report = partial(call.future.set_result, call.function())
            except BaseException as error:
                report = partial(call.future.set_exception, error)
        pin = resources.after_call(job)
        # A background task may outlive its job. Nothing else would end its session.
        if call.is_last or (job.has_ended and pin is Pin.SESSION):
            resources.release(job)
            pin = Pin.NONE
        with self._lock:
            self._finish(call, thread, pin)
        if report is not None:
            report()  # last, so that the job's next call finds its pin

    @contextmanager
    def _uncounted(self, thread: _Thread) -> Iterator[None]:
        with self._lock:
            thread.long_waits += 1
            self._dispatch()
        try:
            yield
        finally:
            with self._lock:
                thread.long_waits -= 1


JOB_THREADS = SharedThreads("taskmq-job-thread", max(10, EXECUTOR_SIZE))
"""For the application's code; see `taskmq.support.job_threads`."""
STORE_THREADS = SharedThreads("taskmq-call", EXECUTOR_SIZE)
"""For taskmq's own blocking calls; see `taskmq.support.to_thread`."""
