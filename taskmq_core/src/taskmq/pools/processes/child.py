"""The main loop of a child process: runs one job at a time in its only thread.

* Each delivery has a four-byte token in a pipe that parent and child both read. Reads are atomic,
  so exactly one of them gets the token, even while the other is busy. Only that one owns the job.
* A job's outcome is sent when the next job starts or the child becomes idle: one write per job.
* While a task runs, the parent sends commands through the control pipe. Both data and end-of-file
  raise SIGIO. End-of-file means that the parent has exited, so the child exits too.
"""

from __future__ import annotations

import logging
import math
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

from taskmq.base.clock import boot_time
from taskmq.base.text import counted
from taskmq.base.threads.supervision import PartFailed, supervising
from taskmq.errors import ConfigError
from taskmq.events import Event, JobStarted
from taskmq.execution.batches import BatchOutcome, executor_class
from taskmq.execution.dedup import Dedup
from taskmq.execution.executor import Executor, run_one
from taskmq.execution.unsuitable_tasks import unsuitable_tasks
from taskmq.hooks import call_hooks, call_start_hooks
from taskmq.jobs.active_job import process_jobs
from taskmq.jobs.deliveries import batch_of
from taskmq.pools.base import was_interrupted
from taskmq.pools.forking import flush_standard_streams, reset_signals_in_forks
from taskmq.pools.lifespans import Lifespans
from taskmq.pools.monitoring_agents import flush_agents
from taskmq.tasks.context import TaskContext
from taskmq.transport import Delivery
from taskmq.transport.documents.job_logs import LogLine

from .child_settings import ChildSettings
from .control import ANY_DELIVERY, CONTROL, Command
from .exit_flush import wait_for_threads
from .forkserver import Fds, ignore_terminal_and_terminate
from .limits import SoftLimit, resident_bytes
from .renewals import read_renewal
from .wire import (
    LENGTH,
    RELAYED,
    RETIRED,
    Broken,
    Ended,
    EventBatch,
    Exiting,
    GateUpdate,
    JobMessage,
    KeptOutcome,
    Logged,
    ProgressUpdate,
    Ready,
    Report,
    Started,
    Verdict,
    Work,
    decode_works,
    encode,
    verdict_of,
)

__all__ = ["TOKEN", "Child", "read_frame", "report_broken"]

logger = logging.getLogger("taskmq.pools")

TOKEN = struct.Struct("=I")


class Child:
    """One child process. `run` does not return."""

    def __init__(self, fds: Fds, settings: ChildSettings) -> None:
        self._settings = settings
        self._socket = socket.socket(fileno=fds.data)
        self._tokens = fds.tokens
        self._control = fds.control
        self._renewals = fds.renewals
        self._works: deque[Work] = deque()
        self._reports: list[Report] = []
        self._running: Work | None = None
        self._begun_seq = 0
        self._exit_reason = ""
        self._terminated = self._is_interrupted = False
        self._soft_limit = SoftLimit(
            settings.runtime.front_end.soft_limit_error, is_final=settings.has_final_timeouts
        )
        self._sending = threading.RLock()  # a signal handler may log during a send
        self._executor: Executor

    def run(self) -> NoReturn:
        try:
            self._socket.setblocking(True)
            self._install_signal_handlers()
            self._initialize()
            runtime, hooks = self._settings.runtime, self._settings.hooks
            try:
                call_start_hooks(hooks, "on_child_start", runtime.app)
            except ConfigError as error:
                report_broken(self._socket.fileno(), str(error))
            lifespans = Lifespans(runtime, hooks)
            try:
                lifespans.start()
            except ConfigError as error:
                self._socket.sendall(encode([Broken(str(error))]))
            else:
                self._report(Ready())
                with supervising(self._on_thread_failure):
                    self._run_jobs()
                self._flush()  # The last job's outcome must not wait for the shutdown.
            lifespans.stop(self._settings.config.shutdown_timeout)
            call_hooks(hooks, lambda hook: hook.on_child_stop(runtime.app))
            flush_agents()
            if not self._exit_reason:  # nothing waits to replace this child
                wait_for_threads()
            self._report(Exiting(self._exit_reason or RETIRED))
            self._flush()
            logging.shutdown()
            sys.stdout.flush()
        except SystemExit as error:
            if self._running is None:  # raised by a hook
                logger.error("a hook has ended child %d: %s", os.getpid(), error.code)
        except BrokenPipeError:
            pass  # the parent is gone
        finally:
            # Skip normal exit handling: in a fork, the outer stack frames and the atexit callbacks
            # belong to the parent.
            os._exit(0)

    # -- startup -----------------------------------------------------------------------------

    def _install_signal_handlers(self) -> None:
        """Handle SIGTERM from a service manager and SIGIO from the control pipe."""
        ignore_terminal_and_terminate()
        signal.signal(signal.SIGTERM, self._on_terminate)
        signal.signal(signal.SIGUSR1, self._on_soft_terminate)
        signal.signal(signal.SIGIO, self._on_control)
        import fcntl  # Unix only

        os.set_blocking(self._control, False)
        fcntl.fcntl(self._control, fcntl.F_SETOWN, os.getpid())
        flags = fcntl.fcntl(self._control, fcntl.F_GETFL)
        fcntl.fcntl(self._control, fcntl.F_SETFL, flags | os.O_ASYNC)
        self._wakeup_reader, wake_write = os.pipe()
        os.set_blocking(self._wakeup_reader, False)
        os.set_blocking(wake_write, False)
        signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
        reset_signals_in_forks(tasks_only=False)
        self._on_control(0, None)  # handle commands that arrived before the handler was set

    def _initialize(self) -> None:
        settings, runtime = self._settings, self._settings.runtime
        runtime.host_loop = None  # The parent's loop does not survive a fork.
        runtime.emitter.redirect(self if settings.events else None)
        runtime.send_to_worker = lambda message: self._send_now(JobMessage(message))
        runtime.keep_outcome = self._keep_outcome
        if not settings.shared:
            runtime.save_progress = lambda report: self._send_now(ProgressUpdate(report))
            runtime.report_to_gate = lambda report: self._send_now(GateUpdate(report))
            runtime.deny_transport(
                f"{settings.config.transport} is local to the worker's process: a task "
                f"in a child of the "
                "processes pool cannot reach it (use a store that processes can share)"
            )
        self._executor = executor_class(runtime)(
            runtime,
            worker=settings.worker,
            extend=self._still_held,
            interrupt=self._soft_limit,
            dedup=Dedup(runtime, lease=settings.config.lease, closes=False),
        )
        unsuitable = unsuitable_tasks(
            runtime,
            settings.config.pool,
            runs_coroutines=False,
            reaches_store=settings.shared,
            refuses_hard_limits=False,
        )
        self._executor.refuse({**unsuitable, **settings.missing_tasks})
        process_jobs[self] = self._executor.running
        self._is_stopping = False
        self._executor.is_stopping = lambda: self._is_stopping
        self._executor.lease_left = self._lease_left
        self._executor.on_start = self._record_start
        if settings.config.job_logs:
            from taskmq.execution.log_capture import LogCapture  # imported only if configured

            limit = settings.config.job_log_bytes
            LogCapture(self._executor.running, self._send_log, limit).start()

    # -- running jobs ------------------------------------------------------------------------

    def _run_jobs(self) -> None:
        execute, config = self._executor.execute, self._settings.config
        max_jobs, max_memory, done = config.max_jobs_per_child, config.max_memory_per_child, 0
        while not self._exit_reason and (work := self._next()) is not None:
            self._soft_limit.is_due, self._running = False, work
            self._reports.append(Started(work.seq, time.monotonic()))
            self._flush()
            if self._is_interrupted:
                break
            outcome = run_one(execute, batch_of(work.jobs) if work.jobs else work.delivery)
            self._running = None
            if self._is_interrupted and was_interrupted(outcome):
                break  # the worker returns the job once this process has exited
            jobs: tuple[tuple[Verdict, float], ...] = ()
            if type(outcome) is BatchOutcome:
                jobs = tuple((verdict_of(job.settlement), job.runtime) for job in outcome.jobs)
            verdict = verdict_of(outcome.settlement)
            self._reports.append(Ended(work.seq, verdict, outcome.runtime, jobs))
            done += 1
            if max_jobs is not None and done >= max_jobs:
                self._exit_reason = f"it has run {counted(done, 'job')}, its limit"
            elif max_memory is not None and (size := resident_bytes()) > max_memory:
                self._exit_reason = f"it uses {size:,} bytes of memory, over {max_memory:,}"

    def _on_thread_failure(self, failure: PartFailed) -> None:
        """Exit after the running job."""
        self._exit_reason = "one of its threads has failed"
        os.kill(os.getpid(), signal.SIGIO)  # wakes an idle child

    def _next(self) -> Work | None:
        """Wait for a token and return its delivery, or ``None`` if the child should exit."""
        while True:
            try:
                token = os.read(self._tokens, TOKEN.size)
            except BlockingIOError:
                if self._exit_reason:
                    return None
                self._flush()
                readable, _, _ = select.select([self._tokens, self._wakeup_reader], [], [])
                if self._wakeup_reader in readable:
                    self._drain_wake()
                continue
            return self._fetch(TOKEN.unpack(token)[0]) if token else None

    def _fetch(self, seq: int) -> Work | None:
        """Read up to the delivery numbered ``seq``. The parent took back the earlier ones."""
        while True:
            while self._works:
                work = self._works.popleft()
                if work.seq == seq:
                    return work
            self._flush()  # the read below may block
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

    # -- reports to the parent ---------------------------------------------------------------

    def handle(self, events: Sequence[Event]) -> None:
        """Act as an event sink: relay events to the parent's sinks."""
        self._reports.append(EventBatch([event for event in events if type(event) in RELAYED]))  # type: ignore[misc]  # just checked
        if any(type(event) is JobStarted for event in events):
            self._flush()  # send it now, or it is lost if the task is killed

    def _keep_outcome(self, context: TaskContext, ending: object, message: bytes) -> None:
        if context.run_output is not None and context.run_output.flush():
            return  # the outcome of a run with incomplete output must not stand
        verdict = verdict_of(self._executor.settlement_for(context, ending))
        self._send_now(KeptOutcome(verdict, message))

    def _send_log(self, delivery: Delivery, line: LogLine) -> None:
        if (work := self._running) is not None:
            self._send_now(Logged(work.seq, line))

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
            with self._sending:  # a task's own thread may be sending a log line
                self._socket.sendall(encode(reports))

    # -- signals and commands ----------------------------------------------------------------

    def _on_terminate(self, number: int, frame: FrameType | None) -> None:
        """Exit after the running job, or at once if that job is being terminated."""
        if self._terminated and self._running is not None:
            self._terminated = False  # a second exception would interrupt its clean-up
            sys.exit(128 + number)
        self._exit_reason = self._exit_reason or "it has received SIGTERM"

    def _on_soft_terminate(self, number: int, frame: FrameType | None) -> None:
        """As in Celery, ``revoke(signal="SIGUSR1")`` raises the soft time limit's error."""
        if self._terminated and self._running is not None:
            self._terminated = False
            raise self._settings.runtime.front_end.soft_limit_error("the job was revoked")

    def _on_control(self, number: int, frame: FrameType | None) -> None:
        while True:
            try:
                data = os.read(self._control, CONTROL.size)
            except BlockingIOError:
                return
            if not data:
                os._exit(1)  # the worker has exited, so no outcome can be reported
            self._handle_command(*CONTROL.unpack(data))

    def _handle_command(self, command: int, seq: int, value: int) -> None:
        work = self._running
        if command == Command.SET_INDEX:
            self._settings.runtime.child_index = value
        elif command == Command.STOPPING:
            self._is_stopping = True
        elif command == Command.INTERRUPT:
            if seq == ANY_DELIVERY or (work is not None and work.seq == seq):
                self._interrupt()
        elif work is None or work.seq != seq:
            return
        elif command == Command.CANCEL:
            position, lost = divmod(value, 2)
            self._cancel(work.jobs[position] if work.jobs else work.delivery, bool(lost))
        elif command == Command.SOFT_LIMIT:
            self._soft_limit.expire()
        else:
            if not work.jobs:
                self._cancel(work.delivery, lost=False)
            self._signal_task(value, is_group=command == Command.SIGNAL_GROUP)

    def _interrupt(self) -> None:
        self._is_interrupted, self._exit_reason = True, "its job was interrupted"
        if self._running is not None:
            for context in self._executor.running.values():
                context.is_interrupted = True
            self._signal_task(signal.SIGTERM, is_group=True)

    def _signal_task(self, number: int, *, is_group: bool) -> None:
        self._terminated = True
        (os.killpg if is_group and os.getpgrp() == os.getpid() else os.kill)(os.getpid(), number)

    def _cancel(self, delivery: Delivery, lost: bool) -> None:
        context = self._executor.running.get(delivery.job_id)
        if context is not None:
            context.is_reclaimed, context.cancelled = lost, True

    def _record_start(self, task: str) -> None:
        self._begun_seq = 0 if self._running is None else self._running.seq

    def _lease_left(self, delivery: Delivery) -> float:
        """A renewal counts only once the job has begun: it leaves out the leases that are lost."""
        if (work := self._running) is None:
            return -math.inf
        ends_at = work.lease_ends_at
        if self._begun_seq == work.seq:
            ends_at = max(ends_at, read_renewal(self._renewals, work.seq))
        return ends_at - boot_time()

    def _still_held(self, delivery: Delivery) -> bool:
        """The worker renews the lease regardless of the task, and sends a command if it is lost."""
        context = self._executor.running.get(delivery.job_id)
        return context is None or not context.is_reclaimed


def report_broken(descriptor: int, reason: str) -> NoReturn:
    """Tell the worker that this child cannot start, and exit."""
    try:
        os.set_blocking(descriptor, True)
        os.write(descriptor, encode([Broken(reason)]))
        flush_standard_streams()
    finally:
        os._exit(1)


def read_frame(sock: socket.socket) -> bytearray | None:
    """Read a frame from a blocking socket, without its length prefix; ``None`` at end-of-file."""
    head = _read(sock, LENGTH.size)
    return _read(sock, LENGTH.unpack(head)[0]) if head else None


def _read(sock: socket.socket, size: int) -> bytearray | None:
    buffer = bytearray(size)
    view, received = memoryview(buffer), 0
    while received < size:
        count = sock.recv_into(view[received:])
        if not count:
            return None
        received += count
    return buffer
