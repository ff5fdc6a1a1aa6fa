"""The threads pool, the default: suited to I/O-bound tasks.

Pending deliveries are in one deque. Popping is atomic, which makes `withdraw` safe: a slot and the
owner cannot both get the same delivery. A slot that finds the deque empty adds its own lock to the
idle list and blocks on it. `submit` releases one such lock for each new delivery. The slots share
no lock, and none is woken without work.

Jobs that take microseconds gain nothing from many threads, which would compete for the GIL at every
system call. If nearly all recent jobs were that short, only one slot (the lead) is woken and runs
them in sequence. A monitor thread checks every millisecond whether a job has finished. If none has,
the lead is running a long job and the other slots are woken.

Contention inflates runtimes, so jobs cannot be measured accurately while several slots run. If the
jobs might be short, the pool tries a single slot. If they are still slow, it waits longer before
the next trial.
"""

from __future__ import annotations

import itertools
import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence

from taskmq.execution.executor import Outcome, internal_error_outcome, run_one
from taskmq.support.supervision import SupervisedThread
from taskmq.transport import Delivery

from .base import Done, Execute, InProcess

__all__ = ["ThreadPool"]


SHORT = 50e-6
"""Seconds: waking a thread takes about as long as a job that is shorter."""
CONFIRMED_SCORE = 16
"""The score at which jobs are confirmed as short. Each short job adds one."""
LONG_JOB_PENALTY = 4
"""Each other job subtracts this, so a single delayed job does not change the mode."""
MIN_SCORE = 8
"""Below this score, the pool goes back to using all slots."""
MAX_TRIAL_INTERVAL = 4096
"""The most short jobs that are required before the next trial."""
MONITOR_INTERVAL = 0.001
"""Seconds between the monitor's checks. Short jobs wait at most two of them behind a long job."""


class ThreadPool(InProcess):
    """``concurrency`` daemon threads.

    They are daemons so that a task that never returns cannot block a forced exit. A graceful `stop`
    joins each of them.
    """

    runs_coroutines = False
    inline = False

    def __init__(self, concurrency: int) -> None:
        self.slots = concurrency
        self._pending: deque[Delivery] = deque()
        self._idle: deque[threading.Lock] = deque()
        self._threads: list[threading.Thread] = []
        self._stopping = False
        self._short_jobs = ShortJobDetector()
        self._lead: threading.Lock | None = None
        """The wake-up lock of the slot that runs short jobs while the others sleep. That slot is
        awake, and checks the deque again before it sleeps.
        """
        self._last_outcome: Outcome | None = None
        self._monitor = LongJobMonitor(self._pending, self._progress, self._wake_all)
        self._execute: Execute
        self._done: Done

    def start(self, execute: Execute, done: Done) -> None:
        self._execute, self._done = execute, done
        self._threads = [
            SupervisedThread(self._run_slot, f"taskmq-slot-{number}", can_drain=False)
            for number in range(1, self.slots + 1)
        ]
        for thread in self._threads:
            thread.start()

    def submit(self, deliveries: Sequence[Delivery]) -> None:
        had_pending = bool(self._pending)
        self._pending.extend(deliveries)
        if not self._short_jobs.is_certain:
            self._wake(len(deliveries))
            return
        if not had_pending:
            self._wake(1)
        if len(deliveries) > 1 or had_pending:
            self._monitor.watch()

    def unstarted(self) -> int:
        return len(self._pending)

    def withdraw(self) -> list[Delivery]:
        withdrawn: list[Delivery] = []
        while True:
            try:
                withdrawn.append(self._pending.popleft())
            except IndexError:
                return withdrawn

    def turn(self) -> None:
        """Do nothing: the slots have their own threads."""

    def stop(self, timeout: float) -> bool:
        self._stopping = True
        self._wake(self.slots)
        self._monitor.stop()
        end = time.monotonic() + timeout
        for thread in self._threads:
            thread.join(max(0.0, end - time.monotonic()))
        return not any(thread.is_alive() for thread in self._threads)

    def _progress(self) -> object:
        """An object whose identity changes whenever a job finishes."""
        return self._last_outcome

    def _wake(self, count: int) -> None:
        for _ in itertools.repeat(None, count):
            try:
                self._idle.pop().release()
            except IndexError:
                return

    def _wake_all(self) -> None:
        """Wake the other slots, because the lead slot is running a long job."""
        self._lead = None
        self._wake(len(self._pending))

    def _run_slot(self) -> None:
        """The main loop of one slot's thread."""
        wakeup = threading.Lock()
        wakeup.acquire()
        take, execute, done = self._pending.popleft, self._execute, self._done
        observe = self._short_jobs.observe
        while True:
            try:
                delivery = take()
            except IndexError:
                if self._stopping:
                    return
                if self._lead is wakeup:
                    self._lead = None
                self._sleep(wakeup)
                continue
            try:
                outcome = run_one(execute, delivery)
            except BaseException as error:  # do not let an interrupt end this thread
                outcome = internal_error_outcome(delivery, error)
            done(outcome)
            self._last_outcome = outcome
            observe(outcome.runtime, self.slots - len(self._idle))
            if self._short_jobs.is_certain and self._lead is not wakeup:
                if self._lead is None:
                    self._lead = wakeup
                else:
                    self._monitor.watch()
                    self._sleep(wakeup, ignore_pending=True)

    def _sleep(self, wakeup: threading.Lock, *, ignore_pending: bool = False) -> None:
        """Block until there may be work."""
        self._idle.append(wakeup)
        if self._stopping or (self._pending and not ignore_pending):
            # Work or a stop may have arrived before this slot was listed as idle, so that no thread
            # would wake it.
            try:
                self._idle.remove(wakeup)
            except ValueError:
                # Another thread popped the lock, and has released it or is about to.
                wakeup.acquire()
            return
        wakeup.acquire()


class ShortJobDetector:
    """Detects when recent jobs are so short that one thread is enough.

    It takes no lock: losing a concurrent update is harmless.
    """

    __slots__ = ("_needed", "_score", "is_certain")

    def __init__(self) -> None:
        self.is_certain = False
        self._score = 0  # at most CONFIRMED_SCORE while `is_certain`, otherwise at most `_needed`
        self._needed = CONFIRMED_SCORE

    def observe(self, runtime: float, awake: int) -> None:
        """Record a job that took ``runtime`` seconds while ``awake`` slots were awake, including
        its own. Contention may have multiplied its runtime by that number.
        """
        if runtime >= SHORT * awake:
            self._score = max(0, self._score - LONG_JOB_PENALTY)
            if self.is_certain and self._score < MIN_SCORE:
                self.is_certain = False
                self._score, self._needed = 0, min(MAX_TRIAL_INTERVAL, 2 * self._needed)
        elif not self.is_certain:
            self._score += 1
            if self._score >= self._needed:
                self.is_certain = True
                self._score = (MIN_SCORE + CONFIRMED_SCORE) // 2
        elif self._score < CONFIRMED_SCORE:
            self._score += 1
            if self._score == CONFIRMED_SCORE:
                self._needed = CONFIRMED_SCORE


class LongJobMonitor:
    """Wakes all slots when deliveries are waiting and no job has finished recently.

    Its thread starts on first use and sleeps while nothing waits.
    """

    def __init__(
        self,
        pending: deque[Delivery],
        progress: Callable[[], object],
        wake: Callable[[], None],
    ) -> None:
        self._pending = pending
        self._progress = progress
        self._wake = wake
        self._awake = False
        self._stopping = False
        self._requests: queue.SimpleQueue[None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None

    def watch(self) -> None:
        """Monitor until no delivery is pending. Calls must not overlap."""
        if self._awake:
            return
        self._awake = True
        if self._thread is None:
            self._thread = SupervisedThread(self._run, "taskmq-monitor")
            self._thread.start()
        self._requests.put(None)

    def stop(self) -> None:
        self._stopping = True
        self._requests.put(None)

    def _run(self) -> None:
        while True:
            self._requests.get()
            while self._pending and not self._stopping:
                before = self._progress()
                time.sleep(MONITOR_INTERVAL)
                if self._progress() is before:
                    self._wake()
            self._awake = False
            if self._stopping:
                return
            # Submitted after the last check, while `watch` still saw this thread as awake.
            if self._pending:
                self._requests.put(None)
