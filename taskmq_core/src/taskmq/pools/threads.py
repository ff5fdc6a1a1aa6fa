"""The threads pool: suited to I/O-bound tasks.

Pending deliveries are in one deque. Popping is atomic, which makes `withdraw` safe: a slot and the
owner cannot both get the same delivery. A slot that finds the deque empty adds its own lock to the
idle list and blocks on it. `submit` releases one such lock for each new delivery. The slots share
no lock, and none is woken without work.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections import deque
from collections.abc import Sequence

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.execution.executor import internal_error_outcome, run_one
from taskmq.jobs.envelope import TIME_LIMIT_MARKER
from taskmq.transport import Delivery

from .base import ChildRunner, Done, Execute, InProcess

__all__ = ["ThreadPool"]


class ThreadPool(InProcess):
    """``concurrency`` daemon threads.

    They are daemons so that a task that never returns cannot block a forced exit. A graceful `stop`
    joins each of them.
    """

    runs_coroutines = False
    inline = False

    def __init__(self, concurrency: int) -> None:
        self.slots = concurrency
        self.child_runner: ChildRunner | None = None
        self._pending: deque[Delivery] = deque()
        self._idle: deque[threading.Lock] = deque()
        self._threads: list[threading.Thread] = []
        self._stopping = False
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
        self._pending.extend(deliveries)
        self._wake(len(deliveries))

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
        end = time.monotonic() + timeout
        for thread in self._threads:
            thread.join(max(0.0, end - time.monotonic()))
        return not any(thread.is_alive() for thread in self._threads)

    def _wake(self, count: int) -> None:
        for _ in itertools.repeat(None, count):
            try:
                self._idle.pop().release()
            except IndexError:
                return

    def _run_slot(self) -> None:
        """The main loop of one slot's thread."""
        wakeup = threading.Lock()
        wakeup.acquire()
        take, execute, done = self._pending.popleft, self._execute, self._done
        runner = self.child_runner
        while True:
            try:
                delivery = take()
            except IndexError:
                if self._stopping:
                    return
                self._sleep(wakeup)
                continue
            if runner and TIME_LIMIT_MARKER in delivery.envelope and runner.takes(delivery):
                runner.run(delivery)
                continue
            try:
                outcome = run_one(execute, delivery)
            except BaseException as error:  # do not let an interrupt end this thread
                outcome = internal_error_outcome(delivery, error)
            done(outcome)

    def _sleep(self, wakeup: threading.Lock) -> None:
        """Block until there may be work."""
        self._idle.append(wakeup)
        if self._stopping or self._pending:
            # Work or a stop may have arrived before this slot was listed as idle, so that no thread
            # would wake it.
            try:
                self._idle.remove(wakeup)
            except ValueError:
                # Another thread popped the lock, and has released it or is about to.
                wakeup.acquire()
            return
        wakeup.acquire()
