"""Report readiness and status to systemd with sd_notify(3)."""

from __future__ import annotations

import contextlib
import os
import socket
from collections.abc import MutableMapping

__all__ = ["ServiceManager"]

MICROSECONDS = 1_000_000


class ServiceManager:
    """The service manager that listens at ``address``, if there is one.

    ``watchdog`` is its watchdog timeout in seconds, if enabled.
    """

    def __init__(self, address: str | None = None, watchdog: float | None = None) -> None:
        self.watchdog = watchdog
        self._address = "\0" + address[1:] if address and address.startswith("@") else address

    @classmethod
    def from_env(cls, environ: MutableMapping[str, str] | None = None) -> ServiceManager:
        """Read the environment and remove the variables, so that subprocesses of tasks cannot send
        notifications as the worker."""
        environ = os.environ if environ is None else environ
        address = environ.pop("NOTIFY_SOCKET", None)
        interval, pid = environ.pop("WATCHDOG_USEC", ""), environ.pop("WATCHDOG_PID", "")
        mine = pid in ("", str(os.getpid()))
        watched = address is not None and mine and interval.isdigit() and int(interval) > 0
        return cls(address, int(interval) / MICROSECONDS if watched else None)

    @property
    def listens(self) -> bool:
        """Whether a service manager is listening."""
        return self._address is not None

    def ready(self, status: str) -> None:
        """Report that the worker is accepting jobs."""
        self._notify(f"READY=1\nSTATUS={status}")

    def alive(self, status: str) -> None:
        """Send a watchdog keep-alive."""
        self._notify(f"WATCHDOG=1\nSTATUS={status}")

    def status(self, status: str) -> None:
        """Set the status text that ``systemctl status`` shows."""
        self._notify(f"STATUS={status}")

    def stopping(self, status: str, seconds: float) -> None:
        """Report that shutdown has begun, and extend the unit's stop timeout to ``seconds``."""
        limit = int(seconds * MICROSECONDS)
        self._notify(f"STOPPING=1\nSTATUS={status}\nEXTEND_TIMEOUT_USEC={limit}")

    def _notify(self, message: str) -> None:
        if self._address is None:
            return
        # No listener, or its buffer is full. Neither should stop or block the worker.
        with (
            contextlib.suppress(OSError),
            socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender,
        ):
            sender.setblocking(False)
            sender.connect(self._address)
            sender.send(message.encode())
