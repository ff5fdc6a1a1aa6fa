"""Run an application's direct calls to the prefork pool in separate processes.

The engine's children run only jobs. Calls to `BasePool.apply_async`, such as a batch of messages,
run in children of a small fork server. When the need is known in advance, the fork server starts
before the worker has threads. One thread supervises each child.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from multiprocessing import util
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Any

from billiard.einfo import ExceptionInfo
from billiard.exceptions import WorkerLostError

from celery._bridge.bounded_waits import UNWIND_GRACE, has_exited, reap
from celery._bridge.supervision import watch
from celery.utils.log import get_logger
from taskmq.base.late_binding import monotonic

from .base import accepting

__all__ = ("CallProcesses",)

logger = get_logger("celery.pool")

EXIT_TIMEOUT = 5
"""Seconds that running calls get to finish after the worker exits."""
KILL_TIMEOUT = 1.0
POLL_INTERVAL = 0.01

ACCEPTED, RETURNED, RAISED = range(3)


class CallProcesses:
    """Up to ``limit`` processes. Each calls ``begin`` before its first call and ``end`` after its
    last. The constructor forks the fork server."""

    def __init__(self, limit: int, begin: Callable[[], Any], end: Callable[[], Any]) -> None:
        self._fork_server, child_end = socket.socketpair()
        self._threads = ThreadPoolExecutor(limit, thread_name_prefix="calls")
        self._idle: SimpleQueue[Child] = SimpleQueue()
        self._busy: set[int] = set()
        self._requesting = threading.Lock()
        for stream in (sys.stdout, sys.stderr):
            stream.flush()
        self._pid = os.fork()
        if self._pid == 0:
            self._fork_server.close()
            _in_child(lambda: _run_fork_server(child_end, begin, end))
        child_end.close()
        self._unwatch = watch("the fork server of direct calls", lambda: not has_exited(self._pid))

    def submit(
        self,
        target: Callable[..., Any],
        args: Any,
        kwargs: Any,
        callback: Callable[[Any], Any] | None,
        accept_callback: Callable[[int, float], Any] | None,
        error_callback: Callable[[Any], Any] | None,
    ) -> Future[Any]:
        """Submit a call. Raises ``RuntimeError`` after a stop, and pickle's error for an
        unpicklable call."""
        call = pickle.dumps((target, tuple(args), dict(kwargs or {})))
        return self._threads.submit(self._run_call, call, callback, accept_callback, error_callback)

    def _run_call(
        self, call: bytes, callback: Any, accept_callback: Any, error_callback: Any
    ) -> Any:
        child = self._child()
        try:
            with accepting() as waiting:
                try:
                    child.connection.send_bytes(call)
                    pid, when = child.receive(ACCEPTED)
                    if accept_callback is not None:
                        accept_callback(pid, when)
                    self._busy.add(pid)
                except (EOFError, OSError) as error:
                    raise _worker_lost_error(child, error) from None
            try:
                kind, value = child.connection.recv()
            except (EOFError, OSError) as error:
                lost = _worker_lost_error(child, error)
                for _, on_lost in waiting:
                    on_lost(str(lost))
                raise lost from None
            finally:
                self._busy.discard(pid)
            self._idle.put(child)
            if kind == RAISED:
                raise value
            if callback is not None:
                callback(value)
            for done, _ in waiting:
                done()
            return value
        except Exception as error:
            logger.exception("A call to the pool failed: %r", error)
            if error_callback is not None:
                error_callback(ExceptionInfo())
            raise

    def _child(self) -> Child:
        with contextlib.suppress(Exception):
            return self._idle.get_nowait()
        parent_end, child_end = socket.socketpair()
        # On macOS, a socket that is closed while it is in transit can arrive disconnected
        # (bpo-14669), so wait for the fork server's reply. If it has died, the call finds out.
        with child_end, self._requesting:
            socket.send_fds(self._fork_server, [b"+"], [child_end.fileno()])
            with contextlib.suppress(ConnectionError):
                self._fork_server.recv(1)
        return Child(Connection(parent_end.detach()))

    def terminate_job(self, pid: int, number: int) -> None:
        """Send a signal to the process of a running call."""
        if pid in self._busy:
            os.kill(pid, number)

    def stop(self) -> None:
        """Finish the running and queued calls, then stop the processes."""
        self._threads.shutdown(wait=True)
        self._close()

    def terminate(self) -> None:
        """Cancel the queued calls. The running ones get SIGTERM, and SIGKILL after a grace."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        self._signal_busy(signal.SIGTERM)
        kill_at = monotonic() + UNWIND_GRACE
        while self._busy and monotonic() < kill_at:
            time.sleep(POLL_INTERVAL)
        self._signal_busy(signal.SIGKILL)
        self._close()

    def _signal_busy(self, number: int) -> None:
        for pid in list(self._busy):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    def _close(self) -> None:
        self._unwatch()
        while not self._idle.empty():
            self._idle.get().connection.close()
        # Processes that were forked later have a copy of the socket, so closing it is not enough.
        with contextlib.suppress(OSError):
            self._fork_server.shutdown(socket.SHUT_RDWR)
        self._fork_server.close()
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            if reap(self._pid, EXIT_TIMEOUT + KILL_TIMEOUT) is None:
                os.killpg(self._pid, signal.SIGKILL)
                reap(self._pid, KILL_TIMEOUT)


class Child:
    """A process that runs calls in sequence until its connection closes."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.pid = 0

    def receive(self, expected: int) -> Any:
        kind, *fields = self.connection.recv()
        if kind != expected:
            raise OSError(f"process {self.pid} sent message type {kind}, expected {expected}")
        self.pid = fields[0]
        return fields


def _worker_lost_error(child: Child, error: BaseException) -> WorkerLostError:
    process = f"process {child.pid}" if child.pid else "a process"
    return WorkerLostError(f"{process} of the pool ended in the middle of a call: {error!r}")


# -- in the forked processes ---------------------------------------------------------------------


def _in_child(main: Callable[[], Any]) -> None:
    """Run ``main`` in a fork, then exit without unwinding the parent's stack or running its exit
    handlers."""
    try:
        signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal also sends it to the worker
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal.set_wakeup_fd(-1)
        main()
    except Exception:
        logger.exception("Pool process %d failed and is exiting", os.getpid())
    finally:
        os._exit(0)


def _run_fork_server(
    parent: socket.socket, begin: Callable[[], Any], end: Callable[[], Any]
) -> None:
    """Fork a child for each request from the worker, until the worker exits."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # it exits with the worker
    os.setpgid(0, 0)
    while True:
        try:
            request, descriptors, *_ = socket.recv_fds(parent, 1, 1)
        except ConnectionResetError:  # the worker died before it read a reply
            request = b""
        _reap()
        if not request:
            _wait_for_children()
            return
        with contextlib.suppress(ConnectionError):  # the next read ends the loop
            parent.send(b"+")
        if os.fork() == 0:
            parent.close()
            util._run_after_forkers()  # type: ignore[attr-defined]  # It has no public name.
            connection = Connection(descriptors[0])
            _in_child(lambda: _serve_calls(connection, begin, end))  # noqa: B023  # never returns
        os.close(descriptors[0])


def _reap() -> None:
    """Reap the children that have exited."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _wait_for_children() -> None:
    """Wait for the children after the worker has exited, and kill them after `EXIT_TIMEOUT`."""
    signal.signal(signal.SIGALRM, lambda *_: os.killpg(0, signal.SIGKILL))
    signal.alarm(EXIT_TIMEOUT)
    with contextlib.suppress(ChildProcessError):
        while True:
            os.wait()


def _serve_calls(connection: Connection, begin: Callable[[], Any], end: Callable[[], Any]) -> None:
    is_terminated = False

    def unwind(number: int, frame: object) -> None:
        nonlocal is_terminated
        if not is_terminated:  # a second exception would interrupt the call's clean-up
            is_terminated = True
            sys.exit(128 + number)

    signal.signal(signal.SIGTERM, unwind)
    begin()
    while True:
        try:
            call = connection.recv_bytes()
        except EOFError:
            end()
            return
        connection.send((ACCEPTED, os.getpid(), monotonic()))
        try:
            target, args, kwargs = pickle.loads(call)  # noqa: S301  # pickled by the worker
            reply = RETURNED, target(*args, **kwargs)
        except Exception as error:
            reply = RAISED, error
        if is_terminated:  # the call has caught the exception, so its work may be unfinished
            return
        try:
            connection.send(reply)
        except Exception as error:  # the result cannot be pickled
            connection.send((RAISED, RuntimeError(f"{reply[1]!r}: {error}")))
