"""``taskmq health``, and the HTTP server that answers it on a Unix socket or a TCP port.

    curl --unix-socket /run/taskmq.sock http://worker/live

``/live`` and ``/ready`` answer 200 or 503, with a line of JSON. The server has its own threads,
which only read state that the worker loop has recorded, so a reply needs neither the loop nor the
store.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import socket
import socketserver
import threading
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.base.threads.thread_names import HEALTH_THREAD
from taskmq.base.validation import parse_address
from taskmq.errors import ConfigError
from taskmq.worker import Health

from .exits import CommandFailed, Exit

__all__ = ["HealthServer", "ask", "health", "servers_for", "serving"]

Address = Path | tuple[str, int]
"""A Unix socket, or a host and a TCP port. An empty host means all interfaces."""

MAX_PATH_LENGTH = 100
"""The longest Unix socket path that every system accepts."""
READ_SIZE = 4096
REQUEST_TIMEOUT = 1.0
"""Seconds to wait for a complete request."""


def health(arguments: argparse.Namespace) -> int:
    """Check a worker's liveness or readiness."""
    question = "ready" if arguments.ready else "live"
    if arguments.socket:
        _require_unix_sockets("--socket", "--port")
    address = arguments.socket or parse_address("--port", arguments.port)
    try:
        is_healthy, answer = ask(address, question, arguments.timeout)
    except OSError as error:
        raise CommandFailed(
            f"no answer from a worker at {_shown(address)}: {error}", Exit.UNAVAILABLE
        ) from None
    print(f"{'' if is_healthy else 'not '}{question}: {answer.status}")
    return Exit.OK if is_healthy else Exit.FAILED


def _require_unix_sockets(flag: str, alternative: str) -> None:
    if not hasattr(socket, "AF_UNIX"):
        raise ConfigError(f"{flag} needs Unix sockets, which this system lacks: use {alternative}")


def servers_for(
    path: Path | None, port: str | None, health: Callable[[], Health]
) -> list[HealthServer]:
    """The servers for ``--health-socket`` and ``--health-port``. Raises `ConfigError`."""
    addresses: list[Address] = []
    if port is not None:
        host, number = parse_address("--health-port", port)
        addresses.append((host if ":" in port else "", number))
    if path is not None:
        addresses.append(path)
    return [HealthServer(address, health) for address in addresses]


@contextlib.contextmanager
def serving(path: Path | None, port: str | None, health: Callable[[], Health]) -> Iterator[None]:
    """Run the servers of `servers_for` during the block."""
    with contextlib.ExitStack() as stack:
        for server in servers_for(path, port, health):
            stack.callback(server.stop)
            server.start()
        yield


class HealthServer:
    """Serves ``health`` at ``address``. Raises `ConfigError` if it cannot listen there."""

    def __init__(self, address: Address, health: Callable[[], Health]) -> None:
        self._address = address
        self._pid = os.getpid()
        if isinstance(address, Path):
            _require_unix_sockets("--health-socket", "--health-port")
            _remove_stale_socket(address)
        try:
            self._server = _Server(address, health)
        except OSError as error:
            flag = "--health-socket" if isinstance(address, Path) else "--health-port"
            raise ConfigError(
                f"{flag}: cannot listen at {_shown(address)}: {error}. Each process needs its own"
            ) from None
        _listening.add(self._server)
        self._thread = SupervisedThread(self._server.serve_forever, HEALTH_THREAD)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop the server and remove the socket."""
        if os.getpid() != self._pid:  # a fork is unwinding its parent's stack
            return
        if self._thread.ident is not None:
            self._server.shutdown()
            self._thread.join(REQUEST_TIMEOUT)
        self._server.server_close()
        if isinstance(self._address, Path):
            self._address.unlink(missing_ok=True)


class _Server(socketserver.TCPServer):
    allow_reuse_address = os.name == "posix"  # Windows would share the port

    def __init__(self, address: Address, health: Callable[[], Health]) -> None:
        self.health = health
        target: Any = address
        if isinstance(address, Path):
            self.address_family, target = socket.AF_UNIX, str(address)
        elif ":" in address[0] or (not address[0] and socket.has_dualstack_ipv6()):
            self.address_family = socket.AF_INET6
        super().__init__(target, _Handler)

    def server_bind(self) -> None:
        if self.address_family == socket.AF_INET6:
            self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()

    def process_request(self, request: Any, client_address: Any) -> None:
        def answer() -> None:
            with contextlib.suppress(OSError):  # the client has disconnected
                try:
                    self.finish_request(request, client_address)
                finally:
                    self.shutdown_request(request)

        threading.Thread(target=answer, name=HEALTH_THREAD, daemon=True).start()


_listening: weakref.WeakSet[_Server] = weakref.WeakSet()


def _close_in_fork() -> None:
    """A child that outlived the worker would keep the port, and accept probes without answering."""
    for server in _listening:
        server.socket.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_in_fork)


class _Handler(socketserver.StreamRequestHandler):
    timeout = REQUEST_TIMEOUT
    server: _Server

    def handle(self) -> None:
        words = self.rfile.readline(READ_SIZE).split()
        while self.rfile.readline(READ_SIZE).strip():
            pass  # read the headers: closing with unread data would reset the connection
        wanted = words[1].decode(errors="replace") if len(words) > 1 else ""
        health = self.server.health()
        answers = {"/live": health.live, "/ready": health.ready}
        is_healthy = answers.get(wanted.partition("?")[0])
        code = (
            "404 Not Found"
            if is_healthy is None
            else "200 OK"
            if is_healthy
            else "503 Service Unavailable"
        )
        body = msgspec.json.encode(health) + b"\n"
        head = f"HTTP/1.0 {code}\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
        self.wfile.write(head.encode() + b"\r\n\r\n" + body)


def ask(address: Address, question: str, timeout: float) -> tuple[bool, Health]:
    """The answer of the worker at ``address`` to ``live`` or ``ready``. Raises ``OSError``."""
    with contextlib.ExitStack() as stack:
        if isinstance(address, Path):
            client = stack.enter_context(socket.socket(socket.AF_UNIX))
            client.settimeout(timeout)
            client.connect(str(address))
        else:
            client = stack.enter_context(socket.create_connection(address, timeout))
        client.sendall(f"GET /{question} HTTP/1.0\r\n\r\n".encode())
        answer = b""
        while part := client.recv(READ_SIZE):
            answer += part
    head, _, body = answer.partition(b"\r\n\r\n")
    try:
        return head.split()[1] == b"200", msgspec.json.decode(body, type=Health)
    except (IndexError, msgspec.DecodeError):
        raise OSError(
            f"the process that answers at {_shown(address)} is not a taskmq worker"
        ) from None


def _shown(address: Address) -> str:
    return str(address) if isinstance(address, Path) else f"{address[0] or '*'}:{address[1]}"


def _remove_stale_socket(path: Path) -> None:
    """Remove a stale socket left by a worker that has exited."""
    if len(str(path)) > MAX_PATH_LENGTH:
        raise ConfigError(f"--health-socket: {path} is longer than {MAX_PATH_LENGTH} characters")
    if not path.is_socket():
        return  # missing, or not ours to remove; bind() reports any problem
    with contextlib.suppress(OSError):
        ask(path, "live", REQUEST_TIMEOUT)
        raise ConfigError(f"--health-socket: another worker answers at {path}")
    path.unlink(missing_ok=True)
