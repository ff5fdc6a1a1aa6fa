"""The fork server: a single-threaded process that starts, reaps and kills children.

Forking a process that runs several threads copies their locks in whatever state they are. A worker
has threads by the time a child has to be replaced, hence this: one process without any thread, made
before the worker starts its own. It is a fork of the worker (``fork``), or a fresh interpreter that
imports the app once (``forkserver``) or never (``spawn``).

It is also what makes killing safe. It alone waits for the children, so the process of a child that
it has not seen end cannot be a stranger's that got the number again.

Requests are one operation and a child's number, and for a spawn its descriptors. Answers are
read by `forkserver_client`. The end of the socket is the end of the fork server and of its
children.
"""

from __future__ import annotations

import contextlib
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
ANSWER = struct.Struct(
    "!BIi"
)  # opcode, number of the child, process id, wait status or size of text
DESCRIPTORS = 3
NO_CHILD = -1
ENTRY = "taskmq.pools.processes.entry"
RELAYED_SIGNALS = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
)
"""Passed on to the worker (see `signal_relay`), or from the worker to the children."""


class Opcode(IntEnum):
    SPAWN = 1  # request, with descriptors
    KILL = 2  # request: SIGKILL
    STARTED = 3  # answer: process id
    EXITED = 4  # answer: wait status, NO_CHILD if it never lived
    BROKEN = 5  # answer: children cannot be started; a text of that size follows
    SIGNALLED = 6  # answer: the number of a signal that the fork server has received


class Fds(NamedTuple):
    """A child's ends of its channel; see `channel`."""

    data: int
    tokens: int
    control: int


Handler = Callable[[int, FrameType | None], object] | int | None
SpawnChild = Callable[[Fds, Callable[[], None]], int]
"""Makes one child; gives its process id. The function is for a child that is a fork: it closes what
is the fork server's."""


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
                    self._pass_on(number, sender)
            if self._wakeup_reader in readable:
                for number in os.read(self._wakeup_reader, 4096):
                    if number in RELAYED_SIGNALS:
                        self._pass_on(number, sender=None)
                self._reap()
            if self._sock.fileno() in readable and not self._serve():
                break
        for pid in self._numbers:
            os.kill(pid, signal.SIGKILL)

    def _pass_on(self, number: int, sender: int | None) -> None:
        """The worker sees this process as its child, and a task sees it as its parent."""
        if sender == os.getppid():
            for pid in self._numbers:
                os.kill(pid, number)
        else:
            self._answer(Opcode.SIGNALLED, 0, number)

    def _serve(self) -> bool:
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
                os.kill(pid, signal.SIGKILL)  # not waited for yet, so it cannot be another's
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
    """The life of a fork server."""
    ForkServer(sock, spawn).run()


def _ignore_signal(number: int, frame: object) -> None:
    """A handler rather than SIG_IGN: that would be inherited by what tasks start."""


def ignore_terminal_and_terminate() -> None:
    """Ctrl-C goes to every process of a terminal, and a service manager's SIGTERM to all of a
    service: what they mean is the worker's business alone."""
    signal.signal(signal.SIGINT, _ignore_signal)
    signal.signal(signal.SIGTERM, _ignore_signal)
    for number in (signal.SIGHUP, signal.SIGQUIT):
        if callable(signal.getsignal(number)):  # the worker's own handler, in a fork of it
            signal.signal(number, _ignore_signal)


class Fork:
    """Makes children by forking the fork server: calls ``prepare`` here, then ``live`` there."""

    def __init__(self, prepare: Callable[[], None], live: Callable[[Fds], NoReturn]) -> None:
        self._prepare = prepare
        self._live = live

    def __call__(self, fds: Fds, leave: Callable[[], None]) -> int:
        self._prepare()
        pid = os.fork()
        if pid:
            return pid
        try:
            leave()
            self._live(fds)
        except BaseException:
            logger.exception("a child of the worker failed")
        finally:
            os._exit(1)


class Spawn:
    """Makes children as interpreters of their own."""

    def __call__(self, fds: Fds, leave: Callable[[], None]) -> int:
        for descriptor in fds:
            os.set_inheritable(descriptor, True)
        # Not subprocess: that waits for children, which here is the fork server's business.
        command = [sys.executable, "-m", ENTRY, "child", *map(str, (os.getpid(), *fds))]
        return os.posix_spawn(sys.executable, command, os.environ, setsigmask=())
