"""Prepare forked processes: reset their signal handlers and run the after-fork hooks.

A process that a task forks inherits the worker's handlers, and would ignore
``Process.terminate()``.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import threading
from typing import Any

from taskmq.tasks.context import active_context

__all__ = [
    "flush_standard_streams",
    "reset_signals_in_forks",
    "run_after_fork_hooks",
]

SIGNAL_NAMES = ("SIGHUP", "SIGINT", "SIGIO", "SIGQUIT", "SIGTERM")


class _ForkHandlers:
    def __init__(self) -> None:
        self.handlers: dict[int, Any] = {}
        self.tasks_only = True
        self._masks: dict[int, Any] = {}

    def before(self) -> None:
        """Block the signals: one that reaches the fork before the reset would be lost."""
        if self.handlers and not (self.tasks_only and active_context.get() is None):
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, self.handlers)
            self._masks[threading.get_ident()] = mask

    def unblock(self) -> None:
        mask = self._masks.pop(threading.get_ident(), None)
        if mask is not None:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def in_fork(self) -> None:
        if threading.get_ident() not in self._masks:
            return
        signal.set_wakeup_fd(-1)
        for number, handler in self.handlers.items():
            if callable(handler) and signal.getsignal(number) == handler:  # not the task's own
                default = signal.default_int_handler if number == signal.SIGINT else signal.SIG_DFL
                signal.signal(number, default)
        self.handlers = {}
        self.unblock()


_forks = _ForkHandlers()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=_forks.before, after_in_parent=_forks.unblock, after_in_child=_forks.in_fork
    )


def reset_signals_in_forks(*, tasks_only: bool) -> None:
    """Remove the current handlers in later forks: all of them, or only those made by a task."""
    numbers = [getattr(signal, name) for name in SIGNAL_NAMES if hasattr(signal, name)]
    _forks.handlers = {number: signal.getsignal(number) for number in numbers}
    _forks.tasks_only = tasks_only


def flush_standard_streams() -> None:
    """Call before a fork, or every child writes the buffered output again."""
    for stream in (sys.stdout, sys.stderr):
        with contextlib.suppress(OSError, ValueError):  # closed
            stream.flush()


def run_after_fork_hooks() -> None:
    """Run the ``multiprocessing.util.register_after_fork`` callbacks, as its children do."""
    if (util := sys.modules.get("multiprocessing.util")) is not None:
        util._run_after_forkers()  # It has no public name.
