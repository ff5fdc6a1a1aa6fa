"""Run a worker as a process: signals, health probes, systemd notifications and forced exit.

Python runs signal handlers in the main thread, between bytecode instructions, so a job in the solo
pool can delay them indefinitely. Signals are therefore received twice: in the handler, and in a
thread that reads the interpreter's wakeup file descriptor. Either may be late; each keeps its own
count, so one signal is never counted as two.
"""

from __future__ import annotations

import contextlib
import logging
import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial, reduce
from types import FrameType
from typing import TYPE_CHECKING

from taskmq.base.threads.bounded_waits import capped
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import MessageError, TransportError
from taskmq.execution.interruption import UNWIND_GRACE
from taskmq.jobs.envelope import load
from taskmq.pools.monitoring_agents import flush_agents
from taskmq.pools.thread_interrupts import WAKE_SIGNALS, interrupt_threads
from taskmq.tasks.context import TaskContext
from taskmq.transport import Delivery
from taskmq.worker import Health, Worker, WorkerHook, WorkerReport
from taskmq.worker.signals import RepeatFilter

from .exits import Exit
from .heap import trim_heap
from .systemd import ServiceManager

if TYPE_CHECKING:
    from .probe import HealthServer

__all__ = ["WorkerProcess"]

logger = logging.getLogger("taskmq.worker")

SIGNALS = tuple(each for each in signal.Signals if each.name in ("SIGINT", "SIGQUIT", "SIGTERM"))
WAKE_UP, STOP_THREAD = 0, 255
"""Bytes that wake the thread, besides signal numbers. No signal has these numbers."""
FOREVER = float("inf")
STATUS_INTERVAL = 10.0
IMMEDIATE_STOP_TIMEOUT = 0.5
"""Seconds for a worker to exit by itself after an immediate stop request."""
FORCED_EXIT_MARGIN = 0.25
"""Seconds before the end of the grace period at which an overdue worker is forced to exit."""
CLEANUP_TIMEOUT = 4.0
"""Seconds for the last store calls before the process exits."""
MAX_NAMED_JOBS = 3


class WorkerProcess(WorkerHook):
    """Manages the process of one worker. If jobs are still running, ``leave`` exits the process.

    >>> worker_process = WorkerProcess(ServiceManager.from_env(), grace=30.0)
    >>> worker = Worker(app, hook=worker_process)
    >>> with worker_process.managing(worker):
    ...     code = worker_process.leave(worker.run())
    """

    def __init__(
        self,
        manager: ServiceManager,
        *,
        grace: float,
        stuck_after: float = 30.0,
        ignore_repeated_sigterm: bool = False,
    ) -> None:
        self._manager = manager
        self._grace = grace
        self._stuck_after = stuck_after
        self._ignores_repeated_sigterm = ignore_repeated_sigterm
        self._worker: Worker
        self.probes: list[HealthServer] = []
        self.on_stopping: Callable[[], object] = lambda: None
        """Called at the first signal, in a thread of its own."""

        self._reader, self._writer = socket.socketpair()
        self._writer.setblocking(False)
        self._seen_by_handler = self._seen_by_thread = 0  # signal counts
        self._count_in_handler = partial(self._count, RepeatFilter())
        self._count_in_thread = partial(self._count, RepeatFilter())
        self._signals_handled = 0
        self._force_at = FOREVER
        self._report_at = FOREVER
        self._previous_fd: int | None = None
        self._thread = SupervisedThread(self._watch, "taskmq-worker_process")
        self._exit_lock = threading.Lock()
        self._is_done = self._has_waited_for_pool = False

    def health(self) -> Health:
        """The worker's health."""
        return self._worker.health(self._stuck_after)

    @contextmanager
    def managing(self, worker: Worker) -> Iterator[None]:
        """Stop the worker on SIGTERM or SIGINT, or at once on SIGQUIT, and answer health probes."""
        self._worker, worker._stuck_after = worker, self._stuck_after
        previous = {number: signal.signal(number, self._trap) for number in SIGNALS}
        previous |= {number: signal.signal(number, lambda *_: None) for number in WAKE_SIGNALS}
        try:
            yield
        except Exception as error:
            if worker.running():  # the worker has failed, and left them behind
                logger.critical("%s is exiting: %s", worker.name, error)
                self._exit_if_running(Exit.FAILED, is_running=True)
            raise
        finally:
            self._stop_thread()
            for number, handler in previous.items():
                signal.signal(number, handler)

    def on_ready(self, worker: Worker) -> None:
        # Start only now: a forking pool must fork while the process has a single thread.
        self._previous_fd = signal.set_wakeup_fd(self._writer.fileno(), warn_on_full_buffer=False)
        if self._manager.listens:
            self._report_at = 0.0
        self._manager.ready(self.health().status)
        self._thread.start()
        for probe in self.probes:
            probe.start()
        trim_heap()

    def leave(self, report: WorkerReport) -> int:
        """Return the exit code of a run. If jobs are still running, release them and exit the
        process, which is the only way to stop them."""
        code = Exit.INTERRUPTED if self._signals > 1 else Exit.OK
        self._exit_if_running(code, is_running=bool(report.abandoned))
        return code

    def _exit_if_running(self, code: int, *, is_running: bool) -> None:
        with self._exit_lock:  # blocks forever if another thread is already exiting the process
            self._is_done = True
            if is_running:
                self._finish(code)

    @property
    def _signals(self) -> int:
        return max(self._seen_by_handler, self._seen_by_thread)

    # -- signals -----------------------------------------------------------------------------

    def _trap(self, number: int, frame: FrameType | None) -> None:
        self._seen_by_handler = self._count_in_handler(self._seen_by_handler, number)
        self._request_stop()
        self._wake_thread(WAKE_UP)

    def _count(self, requests: RepeatFilter, seen: int, number: int) -> int:
        """The count after a signal. From 2, the worker does not wait for its jobs."""
        if number in (signal.SIGTERM, signal.SIGINT) and not requests.is_new():
            return seen
        if number == signal.SIGTERM and self._ignores_repeated_sigterm:
            return max(seen, 1)
        if number in (signal.SIGTERM, signal.SIGINT):
            return seen + 1
        return seen + 2 if number in SIGNALS else seen

    def _request_stop(self) -> None:
        if self._signals > 1:
            self._worker.stop_now()
        elif self._signals:
            self._worker.stop()

    def _wake_thread(self, byte: int) -> None:
        with contextlib.suppress(OSError):  # the buffer is full, so the thread will wake anyway
            self._writer.send(bytes([byte]))

    # -- the thread --------------------------------------------------------------------------

    def _watch(self) -> None:
        while True:
            until = min(self._force_at, self._report_at)
            timeout = None if until == FOREVER else max(0.001, capped(until - time.monotonic()))
            self._reader.settimeout(timeout)
            try:
                received = self._reader.recv(4096)
            except TimeoutError:
                received = b""
            if STOP_THREAD in received:
                return
            self._seen_by_thread = reduce(self._count_in_thread, received, self._seen_by_thread)
            self._request_stop()
            if self._signals > self._signals_handled:
                self._signals_handled = self._signals
                self._begin_to_stop()
            now = time.monotonic()
            if now >= self._force_at:
                self._force()
            if now >= self._report_at:
                self._report_at = now + self._report()

    def _begin_to_stop(self) -> None:
        if self._signals_handled > 1:
            self._force_at = min(self._force_at, time.monotonic() + IMMEDIATE_STOP_TIMEOUT)
            return
        self._force_at = time.monotonic() + self._grace - min(FORCED_EXIT_MARGIN, self._grace / 20)
        held = self._worker.in_flight()
        text = "stops"
        if held:
            text = f"is stopping; waiting up to {self._grace:g} s for {_describe_jobs(held)}"
        if sys.stderr.isatty():
            sys.stderr.write(f"taskmq: {text} (Ctrl-C again: stop now)\n")
        else:
            logger.info("%s %s", self._worker.name, text)
        self._manager.stopping(text, self._grace + UNWIND_GRACE + CLEANUP_TIMEOUT)
        self.on_stopping()

    def _report(self) -> float:
        """Notify the service manager. Return the seconds until the next notification."""
        health = self.health()
        if self._manager.watchdog is None:
            self._manager.status(health.status)
            return STATUS_INTERVAL
        if health.live:
            self._manager.alive(health.status)
        else:
            self._manager.status(health.status)
        return min(STATUS_INTERVAL, self._manager.watchdog / 2)

    # -- exiting ------------------------------------------------------------------------------

    def _stop_thread(self) -> None:
        with self._exit_lock:
            self._is_done = True
        if self._previous_fd is not None:
            signal.set_wakeup_fd(-1)
            # On Windows it was that of the asyncio pool's event loop, which is closed by now.
            with contextlib.suppress(OSError, ValueError):
                signal.set_wakeup_fd(self._previous_fd)
        if self._thread.ident is not None:
            self._reader.settimeout(None)
            self._wake_thread(STOP_THREAD)
            self._thread.join(CLEANUP_TIMEOUT)
        for probe in self.probes:
            probe.stop()
        self._reader.close()
        self._writer.close()

    def _force(self) -> None:
        """Force the exit of a worker whose thread is blocked by a job."""
        self._force_at = FOREVER
        has_threads = self._worker.config.pool in ("solo", "threads")
        is_unwinding = any(
            not (has_threads and isinstance(job, TaskContext)) for job in self._worker.running()
        )
        if is_unwinding and not self._has_waited_for_pool:
            self._has_waited_for_pool = True
            self._force_at = time.monotonic() + UNWIND_GRACE + IMMEDIATE_STOP_TIMEOUT
            return
        with self._exit_lock:
            if not self._is_done:
                self._finish(Exit.INTERRUPTED if self._signals > 1 else Exit.OK)

    def _finish(self, code: int) -> None:
        """Let the jobs unwind and make the final store calls, for a few seconds at most. Then exit
        the process."""
        unwound = interrupt_threads(self._worker.running)
        codes = [int(Exit.FAILED)]

        def clean_up() -> None:
            if self._release_jobs(unwound):
                codes.append(code)
            for stream in (sys.stdout, sys.stderr):
                with contextlib.suppress(OSError, ValueError):
                    stream.flush()
            flush_agents()
            if self._worker.still_leased:
                from taskmq.worker.leases.release_after_exec import (
                    release_after_exec,  # rarely needed
                )

                release_after_exec(self._worker.app.transport, self._worker.still_leased, code)

        # Use a thread that can be abandoned: running jobs may hold any lock.
        cleanup_thread = threading.Thread(target=clean_up, daemon=True)
        cleanup_thread.start()
        cleanup_thread.join(CLEANUP_TIMEOUT)
        os._exit(codes[-1])

    def _release_jobs(self, unwound: set[str]) -> bool:
        try:
            # A job that has just unwound is in both sets until its thread has reported that.
            count = len(unwound | self._worker._hand_over())
        except TransportError as error:
            logger.warning(
                "cannot release the running jobs; they are redelivered when their "
                "leases expire: %s",
                error,
            )
            return False
        text = f"{count} running job" + ("" if count == 1 else "s")
        logger.info("%s released %s, to run again", self._worker.name, text)
        return True


def _describe_jobs(deliveries: list[Delivery]) -> str:
    """Describe deliveries for a message."""
    first = ", ".join(f"{_task_of(each)} {each.job_id}" for each in deliveries[:MAX_NAMED_JOBS])
    more = len(deliveries) - MAX_NAMED_JOBS
    count = "1 job" if len(deliveries) == 1 else f"{len(deliveries)} jobs"
    return f"{count}: {first}" + (f" and {more} more" if more > 0 else "")


def _task_of(delivery: Delivery) -> str:
    try:
        return load(delivery.envelope).task
    except MessageError:
        return "?"
