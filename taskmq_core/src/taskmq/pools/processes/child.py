"""The main loop of a child process: runs one job at a time in its only thread.

* A delivery may be started by whoever takes its token, four bytes in a pipe that parent and child
  both read. Reading them is atomic, so one of the two gets it, even while the other is busy.
* What happened to a job is told when the next one starts, or when there is none: one write a job.
* While a task runs, the parent speaks through the control pipe. Its bytes come with a signal, and
  so does its end: the parent is gone then, and so is the child.
"""

from __future__ import annotations

import fcntl
import logging
import os
import select
import signal
import socket
import struct
import sys
import threading
import time
from collections import deque
from collections.abc import Sequence
from types import FrameType
from typing import NoReturn

from taskmq.errors import ConfigError
from taskmq.events import Event, JobStarted
from taskmq.execution.dedup import Dedup
from taskmq.execution.executor import Executor
from taskmq.pools.base import run_one
from taskmq.pools.forking import reset_signals_in_forks
from taskmq.pools.lifespans import Lifespans
from taskmq.transport import Delivery

from .child_settings import ChildSettings
from .control import CONTROL, Command
from .forkserver import Fds, ignore_terminal_and_terminate
from .limits import SoftLimit, resident_bytes
from .wire import (
    LENGTH,
    RELAYED,
    Broken,
    Ended,
    EventBatch,
    Exiting,
    JobMessage,
    ProgressUpdate,
    Ready,
    Report,
    Started,
    Work,
    decode_works,
    encode,
    verdict_of,
)

__all__ = ["TOKEN", "Child", "read_frame"]

logger = logging.getLogger("taskmq.pools")

TOKEN = struct.Struct("=I")


class Child:
    """One child. ``live`` does not return."""

    def __init__(self, fds: Fds, settings: ChildSettings) -> None:
        self._settings = settings
        self._socket = socket.socket(fileno=fds.data)
        self._tokens = fds.tokens
        self._control = fds.control
        self._works: deque[Work] = deque()
        self._reports: list[Report] = []
        self._running: Work | None = None
        self._exit_reason = ""
        self._terminated = False
        self._soft_limit = SoftLimit(settings.app.soft_limit_error)
        self._sending = threading.Lock()
        self._executor: Executor

    def run(self) -> NoReturn:
        try:
            self._socket.setblocking(True)
            self._listen()
            self._initialize()
            lifespans = Lifespans(self._settings.app, self._settings.hooks)
            try:
                lifespans.start()
            except ConfigError as error:
                self._socket.sendall(encode([Broken(str(error))]))
            else:
                self._report(Ready())
                self._work()
                self._flush()  # The last job's outcome must not wait for the shutdown.
            lifespans.stop(self._settings.config.shutdown_timeout)
            self._settings.call_hooks("on_child_stop")
            self._report(Exiting(self._exit_reason or "retired"))
            self._flush()
            logging.shutdown()
            sys.stdout.flush()
        except SystemExit as error:
            if self._running is None:  # raised by a hook
                logger.error("a hook has ended child %d: %s", os.getpid(), error.code)
        except BrokenPipeError:
            pass  # the parent is gone
        finally:
            # Not by an exception or sys.exit: what is further up the stack of a fork, and what was
            # registered to be done at exit, is the parent's.
            os._exit(0)

    # -- arriving ----------------------------------------------------------------------------

    def _listen(self) -> None:
        """Hear signals: of the service manager and of the control pipe."""
        ignore_terminal_and_terminate()
        signal.signal(signal.SIGTERM, self._on_terminate)
        signal.signal(signal.SIGIO, self._on_control)
        os.set_blocking(self._control, False)
        fcntl.fcntl(self._control, fcntl.F_SETOWN, os.getpid())
        flags = fcntl.fcntl(self._control, fcntl.F_GETFL)
        fcntl.fcntl(self._control, fcntl.F_SETFL, flags | os.O_ASYNC)
        self._wakeup_reader, wake_write = os.pipe()
        os.set_blocking(self._wakeup_reader, False)
        os.set_blocking(wake_write, False)
        signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
        reset_signals_in_forks(tasks_only=False)
        self._on_control(0, None)  # what came before

    def _initialize(self) -> None:
        settings, app = self._settings, self._settings.app
        app.host_loop = None  # The parent's loop does not survive a fork.
        app.emitter.redirect(self if settings.events else None)
        app.send_to_worker = lambda message: self._send_now(JobMessage(message))
        if not settings.shared:
            app.save_progress = lambda report: self._send_now(ProgressUpdate(report))
            app.deny_transport(
                f"{settings.config.transport} is local to the worker's process: a task "
                f"in a child of the "
                "processes pool cannot reach it (use a store that processes can share)"
            )
        self._executor = Executor(
            app,
            worker=settings.worker,
            extend=self._still_held,
            interrupt=self._soft_limit,
            dedup=Dedup(app, lease=settings.config.lease, closes=False),
        )
        settings.call_hooks("on_child_start")

    # -- working -----------------------------------------------------------------------------

    def _work(self) -> None:
        execute, config = self._executor.execute, self._settings.config
        most, heaviest, done = config.max_jobs_per_child, config.max_memory_per_child, 0
        while not self._exit_reason and (work := self._next()) is not None:
            self._soft_limit.is_due, self._running = False, work
            self._reports.append(Started(work.seq, time.monotonic()))
            self._flush()
            outcome = run_one(execute, work.delivery)
            self._running = None
            self._reports.append(Ended(work.seq, verdict_of(outcome.settlement), outcome.runtime))
            done += 1
            if most is not None and done >= most:
                self._exit_reason = f"has run {done} jobs"
            elif heaviest is not None and (size := resident_bytes()) > heaviest:
                self._exit_reason = f"has {size:,} bytes of memory"

    def _next(self) -> Work | None:
        """The next delivery that is ours to start; ``None`` to end."""
        while True:
            try:
                token = os.read(self._tokens, TOKEN.size)
            except BlockingIOError:
                if self._exit_reason:
                    return None
                self._flush()
                select.select([self._tokens, self._wakeup_reader], [], [])
                self._drain_wake()
                continue
            return self._fetch(TOKEN.unpack(token)[0]) if token else None

    def _fetch(self, seq: int) -> Work | None:
        """The delivery with that number. Those before it were taken back."""
        while True:
            while self._works:
                work = self._works.popleft()
                if work.seq == seq:
                    return work
            self._flush()  # it may take a while to come
            frame = read_frame(self._socket)
            if frame is None:
                return None
            self._works.extend(decode_works(frame))

    def _drain_wake(self) -> None:
        try:
            while os.read(self._wakeup_reader, 4096):
                pass
        except BlockingIOError:
            pass

    # -- speaking ----------------------------------------------------------------------------

    def handle(self, events: Sequence[Event]) -> None:
        """An event sink: they belong to the parent's."""
        self._reports.append(EventBatch([event for event in events if type(event) in RELAYED]))  # type: ignore[misc]  # just checked
        if any(type(event) is JobStarted for event in events):
            self._flush()  # it would die with a task that is killed

    def _send_now(self, report: Report) -> None:
        """Signals wait until the frame is sent: a soft time limit must not cut it in half."""
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
        try:
            signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM, signal.SIGIO})
            with self._sending:
                self._socket.sendall(encode([report]))
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)

    def _report(self, report: Report) -> None:
        self._reports.append(report)

    def _flush(self) -> None:
        if self._reports:
            reports, self._reports = self._reports, []
            self._socket.sendall(encode(reports))

    # -- listening ---------------------------------------------------------------------------

    def _on_terminate(self, number: int, frame: FrameType | None) -> None:
        """Exit after the running job, or at once if that job is being terminated."""
        if self._terminated:
            sys.exit(128 + number)
        self._exit_reason = "was told to end (SIGTERM)"

    def _on_control(self, number: int, frame: FrameType | None) -> None:
        while True:
            try:
                data = os.read(self._control, CONTROL.size)
            except BlockingIOError:
                return
            if not data:
                os._exit(1)  # the worker is gone: nobody is there to tell what a task has done
            self._handle_command(*CONTROL.unpack(data))

    def _handle_command(self, command: int, seq: int, value: int) -> None:
        work = self._running
        if command == Command.SET_INDEX:
            self._settings.app.child_index = value
        elif work is None or work.seq != seq:
            return
        elif command == Command.CANCEL:
            self._cancel(work.delivery, bool(value))
        elif command == Command.SOFT_LIMIT:
            self._soft_limit.expire()
        else:
            self._terminated = True
            self._cancel(work.delivery, lost=False)
            is_group = command == Command.SIGNAL_GROUP and os.getpgrp() == os.getpid()
            (os.killpg if is_group else os.kill)(os.getpid(), value)

    def _cancel(self, delivery: Delivery, lost: bool) -> None:
        context = self._executor.running.get(delivery.job_id)
        if context is not None:
            context.lease_lost, context.cancelled = lost, True

    def _still_held(self, delivery: Delivery) -> bool:
        """The worker renews the lease, whatever the task does; it would have said."""
        context = self._executor.running.get(delivery.job_id)
        return context is None or not context.lease_lost


def read_frame(sock: socket.socket) -> bytearray | None:
    """The next frame of a blocking socket, without its length; ``None`` at its end."""
    head = _read(sock, LENGTH.size)
    return _read(sock, LENGTH.unpack(head)[0]) if head else None


def _read(sock: socket.socket, size: int) -> bytearray | None:
    buffer = bytearray(size)
    view, got = memoryview(buffer), 0
    while got < size:
        count = sock.recv_into(view[got:])
        if not count:
            return None
        got += count
    return buffer
