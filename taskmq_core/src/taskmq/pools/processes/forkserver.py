"""The fork server: a single-threaded process that starts, reaps and kills children.

Forking a multi-threaded process copies its locks in whatever state they are in, and a worker has
threads by the time a child must be replaced. So children come from this single-threaded process,
which is a fork of the worker from before its threads (``fork``), or a new interpreter that imports
the app once (``forkserver``) or never (``spawn``).

It also makes killing safe. Only the fork server reaps the children, so the process id of a child
that it has not reaped cannot have been reused.

A request is an opcode and a child's number, plus the child's descriptors for a spawn.
`forkserver_client` reads the answers. When the socket closes, the fork server kills its children
and exits.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import select
import signal
import socket
import struct
import sys
from collections.abc import Callable
from enum import IntEnum
from types import FrameType
from typing import NamedTuple, NoReturn

from taskmq.pools.child_programs import module_command

from .signal_senders import open_signal_fd, read_signals

__all__ = [
    "ANSWER",
    "ENTRY",
    "NO_CHILD",
    "REQUEST",
    "Fds",
    "Fork",
    "Opcode",
    "Spawn",
    "SpawnChild",
    "serve",
]

logger = logging.getLogger("taskmq.pools")

REQUEST = struct.Struct("!BI")  # opcode, number of the child
ANSWER = struct.Struct("!BIi")  # opcode, number of the child, value (see `Opcode`)
DESCRIPTORS = 4
NO_CHILD = -1
ENTRY = "taskmq.pools.processes.entry"
RELAYED_SIGNALS = tuple(
    number
    for number in signal.Signals
    if number.name in {"SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2"}
)
"""Passed on to the worker (see `signal_relay`), or from the worker to the children."""


class Opcode(IntEnum):
    SPAWN = 1  # request, with descriptors
    KILL = 2  # request: SIGKILL
    STARTED = 3  # answer: process id
    EXITED = 4  # answer: wait status, or NO_CHILD if it never started
    BROKEN = 5  # answer: children cannot be started; a text of that size follows
    SIGNALLED = 6  # answer: the number of a signal that the fork server has received


class Fds(NamedTuple):
    """A child's ends of its `child_state.Channel`, and the pool's file of `renewals`."""

    data: int
    tokens: int
    control: int
    renewals: int


Handler = Callable[[int, FrameType | None], object] | int | None
SpawnChild = Callable[[Fds, Callable[[], None]], int]
"""Starts one child and returns its process id. A forked child calls the second argument to close
the fork server's resources.
"""


class ForkServer:
    def __init__(self, sock: socket.socket, spawn: SpawnChild) -> None:
        self._sock = sock
        self._spawn = spawn
        self._numbers: dict[int, int] = {}  # by process id
        self._child_handlers: dict[signal.Signals, Handler] = {}
        self._signal_fd: int | None = None
        self._wakeup_reader, self._wakeup_writer = os.pipe()
        for descriptor in (self._wakeup_reader, self._wakeup_writer):
            os.set_blocking(descriptor, False)

    def run(self) -> None:
        """Serve until the worker closes its end or is gone."""
        ignore_terminal_and_terminate()
        self._child_handlers = {
            number: signal.signal(number, _ignore_signal)
            for number in RELAYED_SIGNALS
            if signal.getsignal(number) not in (signal.SIG_IGN, None)
        }
        signal.signal(signal.SIGCHLD, _ignore_signal)
        signal.set_wakeup_fd(self._wakeup_writer, warn_on_full_buffer=False)
        self._signal_fd = open_signal_fd(self._child_handlers)
        sources = (self._sock.fileno(), self._wakeup_reader, self._signal_fd)
        while True:
            readable, _, _ = select.select([fd for fd in sources if fd is not None], [], [])
            if self._signal_fd is not None and self._signal_fd in readable:
                for number, sender in read_signals(self._signal_fd):
                    self._relay_signal(number, sender)
            if self._wakeup_reader in readable:
                for number in os.read(self._wakeup_reader, 4096):
                    if number in RELAYED_SIGNALS:
                        self._relay_signal(number, sender=None)
                self._reap()
            if self._sock.fileno() in readable and not self._handle_request():
                break
        for pid in self._numbers:
            os.kill(pid, signal.SIGKILL)

    def _relay_signal(self, number: int, sender: int | None) -> None:
        """The worker sees this process as its child, and a task sees it as its parent."""
        if sender == os.getppid():
            for pid in self._numbers:
                os.kill(pid, number)
        else:
            self._answer(Opcode.SIGNALLED, 0, number)

    def _handle_request(self) -> bool:
        try:
            data, descriptors, _, _ = socket.recv_fds(self._sock, REQUEST.size, DESCRIPTORS)
        except ConnectionError:
            return False
        if len(data) < REQUEST.size:
            return False
        opcode, number = REQUEST.unpack(data)
        if opcode == Opcode.KILL:
            self._kill(number)
            return True
        try:
            pid = self._spawn(Fds(*descriptors), self._close_in_child)
        except OSError as error:  # no memory, too many processes
            logger.error("cannot start a child process: %s", error)
            return self._answer(Opcode.EXITED, number, NO_CHILD)
        finally:
            for descriptor in descriptors:
                os.close(descriptor)
        self._numbers[pid] = number
        return self._answer(Opcode.STARTED, number, pid)

    def _kill(self, number: int) -> None:
        for pid, known in self._numbers.items():
            if known == number:
                os.kill(pid, signal.SIGKILL)  # not reaped yet, so the id cannot have been reused
                with contextlib.suppress(OSError):  # the group exists if its task created it
                    os.killpg(pid, signal.SIGKILL)

    def _reap(self) -> None:
        while self._numbers:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if not pid:
                return
            number = self._numbers.pop(pid, None)
            if number is not None:
                self._answer(Opcode.EXITED, number, status)

    def _answer(self, opcode: Opcode, number: int, value: int) -> bool:
        try:
            self._sock.sendall(ANSWER.pack(opcode, number, value))
        except ConnectionError:
            return False
        return True

    def _close_in_child(self) -> None:
        signal.set_wakeup_fd(-1)
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        for number, handler in self._child_handlers.items():
            signal.signal(number, handler)
        if self._signal_fd is not None:
            os.close(self._signal_fd)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, RELAYED_SIGNALS)
        os.close(self._wakeup_reader)
        os.close(self._wakeup_writer)
        self._sock.close()


def serve(sock: socket.socket, spawn: SpawnChild) -> None:
    """Run a fork server until the worker closes the socket."""
    gc.freeze()  # or a child's first full collection would copy all the memory that it shares
    ForkServer(sock, spawn).run()


def _ignore_signal(number: int, frame: object) -> None:
    """Used instead of SIG_IGN, which the subprocesses of tasks would inherit."""


def ignore_terminal_and_terminate() -> None:
    """Leave these signals to the worker. Ctrl-C reaches every process of a terminal, and a service
    manager's SIGTERM every process of the service.
    """
    signal.signal(signal.SIGINT, _ignore_signal)
    signal.signal(signal.SIGTERM, _ignore_signal)
    for number in (signal.SIGHUP, signal.SIGQUIT):
        if callable(signal.getsignal(number)):  # the worker's own handler, in a fork of it
            signal.signal(number, _ignore_signal)


class Fork:
    """Starts children by forking: calls ``prepare`` before the fork, ``run_child`` in the child."""

    def __init__(self, prepare: Callable[[], None], run_child: Callable[[Fds], NoReturn]) -> None:
        self._prepare = prepare
        self._run_child = run_child

    def __call__(self, fds: Fds, close_inherited: Callable[[], None]) -> int:
        self._prepare()
        pid = os.fork()
        if pid:
            return pid
        try:
            close_inherited()
            self._run_child(fds)
        except BaseException:
            logger.exception("a child of the worker failed")
        finally:
            os._exit(1)


class Spawn:
    """Starts each child as a new interpreter."""

    def __call__(self, fds: Fds, close_inherited: Callable[[], None]) -> int:
        for descriptor in fds:
            os.set_inheritable(descriptor, True)
        # Not `subprocess`, which reaps children itself: only the fork server may do that.
        command = [*module_command(ENTRY), "child", *map(str, (os.getpid(), *fds))]
        return os.posix_spawn(sys.executable, command, os.environ, setsigmask=())
