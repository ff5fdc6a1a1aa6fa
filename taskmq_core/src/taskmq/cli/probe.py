"""``taskmq health``, and the HTTP server on a Unix socket that answers it.

    curl --unix-socket /run/taskmq.sock http://worker/live

``/live`` and ``/ready`` answer 200 or 503, with a line of JSON. The server has its own threads,
which only read state that the worker loop has recorded, so a reply needs neither the loop nor the
store.
"""

from __future__ import annotations

import argparse
import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable
from pathlib import Path

import msgspec

from taskmq.errors import ConfigError
from taskmq.worker import Health

from .exits import CommandFailed, Exit

__all__ = ["HealthServer", "ask", "health"]

MAX_PATH_LENGTH = 100
"""The longest Unix socket path that every system accepts."""
READ_SIZE = 4096
REQUEST_TIMEOUT = 1.0
"""Seconds to wait for a complete request."""


def health(arguments: argparse.Namespace) -> int:
    """Check a worker's liveness or readiness."""
    question = "ready" if arguments.ready else "live"
    try:
        is_healthy, answer = ask(arguments.socket, question, arguments.timeout)
    except OSError as error:
        raise CommandFailed(
            f"no answer from a worker at {arguments.socket}: {error}", Exit.UNAVAILABLE
        ) from None
    print(f"{'' if is_healthy else 'not '}{question}: {answer.status}")
    return Exit.OK if is_healthy else Exit.FAILED


class HealthServer:
    """Serves ``health`` on the socket ``path``. Raises `ConfigError` if it cannot listen there."""

    def __init__(self, path: Path, health: Callable[[], Health]) -> None:
        self._path = path
        _remove_stale_socket(path)
        try:
            self._server = _Server(str(path), health)
        except OSError as error:
            raise ConfigError(f"--health-socket: cannot listen at {path}: {error}") from None
        self._thread = threading.Thread(
            target=self._server.serve_forever, name="taskmq-health", daemon=True
        )

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop the server and remove the socket."""
        if self._thread.ident is not None:
            self._server.shutdown()
            self._thread.join()
        self._server.server_close()
        self._path.unlink(missing_ok=True)


class _Server(socketserver.ThreadingUnixStreamServer):
    daemon_threads = True
    block_on_close = False

    def __init__(self, address: str, health: Callable[[], Health]) -> None:
        self.health = health
        super().__init__(address, _Handler)

    def handle_error(self, request: object, client_address: object) -> None:
        """Ignore the error: the client has disconnected."""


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
        is_healthy = answers.get(wanted)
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


def ask(path: Path, question: str, timeout: float) -> tuple[bool, Health]:
    """The answer of the worker at ``path`` to ``live`` or ``ready``. Raises ``OSError``."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as client:
        client.settimeout(timeout)
        client.connect(str(path))
        client.sendall(f"GET /{question} HTTP/1.0\r\n\r\n".encode())
        answer = b""
        while part := client.recv(READ_SIZE):
            answer += part
    head, _, body = answer.partition(b"\r\n\r\n")
    try:
        return head.split()[1] == b"200", msgspec.json.decode(body, type=Health)
    except (IndexError, msgspec.DecodeError):
        raise OSError(f"the process that answers at {path} is not a taskmq worker") from None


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
