"""Start the fork server, send it requests, and read its reports of child starts and exits."""

from __future__ import annotations

import atexit
import contextlib
import gc
import logging
import os
import signal
import socket
import subprocess
import threading
from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from taskmq.base.threads.bounded_waits import reap
from taskmq.base.threads.thread_names import FORK_SAFE_THREADS
from taskmq.errors import ConfigError
from taskmq.pools.child_programs import module_command, module_environment
from taskmq.pools.forking import flush_standard_streams

from .child_settings import ChildSettings, hello_for
from .forks import forking
from .forkserver import ANSWER, ENTRY, REQUEST, Fds, Opcode, ignore_terminal_and_terminate, serve
from .parent_death import die_with_parent
from .wire import Hello, encode

__all__ = [
    "ForkServerClient",
    "ForkServerLost",
    "Method",
    "Opcode",
    "describe_exit",
    "warn_of_threads",
]

logger = logging.getLogger("taskmq.pools")

Method = Literal["fork", "forkserver", "spawn"]
EXIT_TIMEOUT = 5.0
READ_SIZE = 65536


class ForkServerLost(Exception):
    """The fork server, and with it every child, has died or could not start."""


@dataclass(frozen=True, slots=True)
class ChildStarted:
    number: int
    pid: int


@dataclass(frozen=True, slots=True)
class ChildExited:
    number: int
    status: int
    """The wait status from ``os.waitpid``; negative for a child that never started."""


@dataclass(frozen=True, slots=True)
class Signalled:
    """The fork server has received a signal."""

    signum: int


def warn_of_threads() -> None:
    """A fork contains only the thread that forked. Locks that other threads held (of a logger, an
    allocator or a connection) stay locked in it forever.
    """
    current = threading.current_thread()
    others = [thread.name for thread in threading.enumerate() if thread is not current]
    if others := [name for name in others if name not in FORK_SAFE_THREADS]:
        logger.warning(
            "start_method='fork' while other threads run (%s): locks that they hold now stay "
            "locked in every child; 'forkserver' has no such risk",
            ", ".join(others),
        )


class ForkServerClient:
    """Starts the fork server. Create it before the worker's threads. Raises `ConfigError`."""

    def __init__(self, settings: ChildSettings, method: Method) -> None:
        self._hello = hello_for(settings) if method == "spawn" else None
        self._settings = settings
        self.was_killed = False
        """After `close`: whether SIGKILL from another process ended the fork server."""
        self.socket, server_socket = socket.socketpair()
        self._buffer = b""
        self._process: subprocess.Popen[bytes] | None = None
        self.pid = 0
        self.children: set[int] = set()
        """The numbers of the children whose exits have not been reported."""
        try:
            if method == "fork":
                self._fork(settings, server_socket)
            else:
                self._execute(method, server_socket)
                if method == "forkserver":
                    self.socket.sendall(encode(hello_for(settings)))
        except BaseException:
            self.close()
            raise
        finally:
            server_socket.close()
        self.socket.setblocking(False)

    def _fork(self, settings: ChildSettings, server_socket: socket.socket) -> None:
        parent = os.getpid()
        # Run the hooks here rather than in the fork server, so that they also affect the worker.
        settings.before_fork()
        flush_standard_streams()
        gc.freeze()  # or the worker's next full collection would copy the memory that it shares
        self.pid = os.fork()
        if self.pid:
            atexit.register(gc.unfreeze)  # so that finalizers still run, such as a file's flush
            return
        try:
            ignore_terminal_and_terminate()
            die_with_parent(parent)
            self.socket.close()
            serve(server_socket, forking(settings, is_prepared=True))
        finally:
            os._exit(0)

    def _execute(self, method: Method, server_socket: socket.socket) -> None:
        command = [*module_command(ENTRY), "forkserver", method, str(os.getpid())]
        descriptor = server_socket.fileno()
        self._process = subprocess.Popen(
            [*command, str(descriptor)], pass_fds=[descriptor], env=module_environment()
        )
        self.pid = self._process.pid

    # -- requests ----------------------------------------------------------------------------

    def prepare_child(self) -> Hello | None:
        """With ``spawn``: run the hooks, and return the first message for the next child."""
        if self._hello is None:
            return None
        self._settings.before_fork()
        return replace(self._hello, environment=dict(os.environb))

    def spawn(self, number: int, fds: Fds) -> None:
        """Request a new child."""
        self._request(Opcode.SPAWN, number, fds)
        self.children.add(number)

    def kill(self, number: int) -> None:
        """Kill a child, if it is still alive."""
        self._request(Opcode.KILL, number, ())

    def _request(self, opcode: Opcode, number: int, fds: tuple[int, ...]) -> None:
        try:
            socket.send_fds(self.socket, [REQUEST.pack(opcode, number)], list(fds))
        except OSError as error:
            raise ForkServerLost(
                f"the fork server (process {self.pid}) does not accept requests: {error}"
            ) from None

    # -- answers -----------------------------------------------------------------------------

    def receive(self) -> list[ChildStarted | ChildExited | Signalled]:
        """Return the fork server's new messages. Raises `ForkServerLost`."""
        try:
            data = self.socket.recv(READ_SIZE)
        except BlockingIOError:
            return []
        except ConnectionError:
            data = b""
        if not data:
            raise ForkServerLost(f"the fork server (process {self.pid}) has died")
        self._buffer += data
        messages: list[ChildStarted | ChildExited | Signalled] = []
        while len(self._buffer) >= ANSWER.size:
            opcode, number, value = ANSWER.unpack_from(self._buffer)
            self._buffer = self._buffer[ANSWER.size :]
            if opcode == Opcode.BROKEN:
                raise ConfigError(f"cannot start child processes: {self._read_text(value)}")
            if opcode == Opcode.SIGNALLED:
                messages.append(Signalled(value))
            elif opcode == Opcode.STARTED:
                messages.append(ChildStarted(number, value))
            else:
                self.children.discard(number)
                messages.append(ChildExited(number, value))
        return messages

    def _read_text(self, size: int) -> str:
        self.socket.setblocking(True)
        self.socket.settimeout(EXIT_TIMEOUT)
        while len(self._buffer) < size and (data := self.socket.recv(READ_SIZE)):
            self._buffer += data
        return self._buffer[:size].decode()

    def close(self) -> None:
        """Close the socket and wait for the fork server to exit."""
        with contextlib.suppress(OSError):  # a later fork server has a copy of this socket
            self.socket.shutdown(socket.SHUT_RDWR)
        self.socket.close()
        if self._process is not None:
            try:
                self.was_killed = self._process.wait(EXIT_TIMEOUT) == -signal.SIGKILL
            except subprocess.TimeoutExpired:
                self._process.kill()
                with contextlib.suppress(subprocess.TimeoutExpired):
                    self._process.wait(EXIT_TIMEOUT)
        elif self.pid:
            self.was_killed = _wait_for(self.pid) == -signal.SIGKILL
        self.pid = 0


def _wait_for(pid: int) -> int | None:
    """Reap the fork server and return its exit code, or kill it if it does not exit in time."""
    with contextlib.suppress(ChildProcessError):  # other code in this process has reaped it
        if (code := reap(pid, EXIT_TIMEOUT)) is not None:
            return code
        os.kill(pid, signal.SIGKILL)
        reap(pid, EXIT_TIMEOUT)
    return None


def describe_exit(status: int) -> str:
    """Describe a wait status, such as ``was killed by signal 11 (SIGSEGV)``."""
    if status < 0:
        return "could not be started"
    if os.WIFSIGNALED(status):
        number = os.WTERMSIG(status)
        try:
            return f"was killed by signal {number} ({signal.Signals(number).name})"
        except ValueError:
            return f"was killed by signal {number}"
    return f"ended with exit code {os.waitstatus_to_exitcode(status)}"
