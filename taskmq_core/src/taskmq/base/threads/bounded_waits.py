"""Keep waits from outlasting a timeout, or blocking a shutdown, Ctrl-C or a thread pool."""

from __future__ import annotations

import logging
import math
import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext

__all__ = [
    "Wakeup",
    "call_or_abandon",
    "capped",
    "has_exited",
    "long_wait",
    "reap",
    "this_thread",
    "wait_interruptibly",
]

logger = logging.getLogger("taskmq.worker")

FIRST_POLL, MAX_POLL = 0.001, 0.02
CTRL_C_INTERVAL = 0.25
MAX_SYSTEM_WAIT = 20 * 86_400.0
"""Seconds. ``poll`` and ``epoll`` raise an error for more than 24.8 days."""


def capped(seconds: float) -> float:
    """A timeout that every system call accepts. The caller waits again if its time is not over."""
    return min(max(0.0, seconds), MAX_SYSTEM_WAIT)


class Wakeup:
    """Wakes one waiting thread. `set` is safe in a signal handler and in a finalizer.

    An ``Event`` can deadlock if a handler interrupts its ``wait``. A ``SimpleQueue`` before Python
    3.13 waits for ever once a handler or a pause has made it miss its timeout.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()  # held while there is no wake-up
        self._lock.acquire()

    def is_set(self) -> bool:
        return not self._lock.locked()

    def set(self) -> None:
        if self._lock.locked():
            try:
                self._lock.release()
            except RuntimeError:  # another caller has just released it
                return

    def clear(self) -> None:
        if self.is_set():
            self._lock.acquire(blocking=False)

    def take(self, timeout: float | None) -> bool:
        """Wait for a wake-up, and clear it. Returns false after ``timeout`` seconds."""
        return self._lock.acquire(timeout=-1 if timeout is None else max(0.0, timeout))

    def wait(self, timeout: float | None) -> bool:
        """Like `take`, but the wake-up stays set until `clear`."""
        if is_woken := self.take(timeout):
            self.set()
        return is_woken


def call_or_abandon(call: Callable[[], object], timeout: float, what: str) -> bool:
    """Run ``call`` in a daemon thread, and raise its error. After ``timeout`` seconds, leave it
    running, log that ``what`` did not finish, and return false."""
    errors: list[BaseException] = []

    def run() -> None:
        try:
            call()
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=run, name="taskmq-closing", daemon=True)
    try:
        thread.start()
    except RuntimeError:  # the process is out of threads, or is exiting
        call()
        return True
    thread.join(timeout)
    if errors:
        raise errors[0]
    if thread.is_alive():
        logger.warning("%s did not finish in %g s; continuing without it", what, timeout)
        return False
    return True


def wait_interruptibly(wait: Callable[[float | None], bool], timeout: float | None) -> bool:
    """Return ``wait(timeout)``, which is false on a timeout, and let Ctrl-C interrupt it.

    A long wait is made in slices. On Windows they are short, because a signal does not end a wait
    for a lock or a socket there.
    """
    hides_ctrl_c = sys.platform == "win32" and threading.current_thread() is threading.main_thread()
    longest = CTRL_C_INTERVAL if hides_ctrl_c else MAX_SYSTEM_WAIT
    if not hides_ctrl_c and (timeout is None or timeout <= longest):
        return wait(timeout)
    until = time.monotonic() + (math.inf if timeout is None else timeout)
    while (left := until - time.monotonic()) > longest:
        if wait(longest):
            return True
    return wait(max(0.0, left))


def has_exited(pid: int) -> bool:
    """Whether a child process has exited. It is then reaped."""
    try:
        return bool(os.waitpid(pid, os.WNOHANG)[0])
    except ChildProcessError:  # other code in this process has reaped it
        return True


def reap(pid: int, timeout: float) -> int | None:
    """The exit code of a child process; ``None`` if it still runs after ``timeout`` seconds.

    Even a killed process can hang in the kernel. Raises ``ChildProcessError`` if other code has
    reaped it.
    """
    until, pause = time.monotonic() + timeout, FIRST_POLL
    while True:
        reaped, status = os.waitpid(pid, os.WNOHANG)
        if reaped:
            return os.waitstatus_to_exitcode(status)
        if time.monotonic() >= until:
            return None
        time.sleep(pause)
        pause = min(2 * pause, MAX_POLL)


class _ThisThread(threading.local):
    uncounted: Callable[[], AbstractContextManager[None]] = nullcontext
    """`taskmq.base.threads.store_threads` sets it in each of its threads."""


this_thread = _ThisThread()


def long_wait() -> AbstractContextManager[None]:
    """In this block the thread does not count towards its pool's limit, because the work that it
    waits for may need a thread too."""
    return this_thread.uncounted()
