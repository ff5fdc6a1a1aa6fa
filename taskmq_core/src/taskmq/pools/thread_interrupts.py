"""Raise ``SystemExit`` in the tasks that still run in threads when their process is about to exit.

Python delivers it at the thread's next instruction. A thread that is blocked in a C call, such as
``time.sleep``, gets it only if that call returns in time. The exception can also land in a
library's own clean-up, so a process that goes on must not use this.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Iterable

from taskmq.execution.interruption import UNWIND_GRACE
from taskmq.tasks.context import TaskContext

from .base import RunningJob

__all__ = ["WAKE_SIGNALS", "interrupt_threads"]

DELIVERY_TIMEOUT = 1.0
"""Seconds to wait for a blocked thread to get the exception."""
POLL_INTERVAL = 0.01
WAKE_SIGNALS = tuple(each for each in signal.Signals if each.name == "SIGURG")
"""If it has a Python handler, this signal ends a blocking call of the main thread."""

_unwinding: set[int] = set()


class WorkerExit(SystemExit):
    """The worker is exiting. Python creates it in the interrupted thread."""

    def __init__(self) -> None:
        super().__init__(128 + signal.SIGTERM)
        _unwinding.add(threading.get_ident())


def interrupt_threads(running: Callable[[], Iterable[RunningJob]]) -> set[str]:
    """Interrupt the ``running`` jobs that have a thread, and wait for them to unwind. Returns the
    ids of the jobs that have."""

    def in_threads() -> list[TaskContext]:
        return [job for job in running() if isinstance(job, TaskContext) and job.thread_id]

    if not (jobs := in_threads()):
        return set()
    import ctypes  # slow to import

    threads = {job.thread_id for job in jobs if not job.is_interrupted}
    for job in jobs:
        job.is_interrupted = True
    for thread in threads:
        ctypes.pythonapi.PyThreadState_SetAsyncExc(
            ctypes.c_ulong(thread), ctypes.py_object(WorkerExit)
        )
        if thread == threading.main_thread().ident:
            for number in WAKE_SIGNALS:
                signal.pthread_kill(thread, number)
    began = time.monotonic()
    while left := in_threads():
        is_unwinding = any(job.thread_id in _unwinding for job in left)
        if time.monotonic() - began >= (UNWIND_GRACE if is_unwinding else DELIVERY_TIMEOUT):
            break
        time.sleep(POLL_INTERVAL)
    return {job.delivery.job_id for job in jobs} - {job.delivery.job_id for job in left}
