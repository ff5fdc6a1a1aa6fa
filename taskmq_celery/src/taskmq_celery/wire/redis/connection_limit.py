"""Apply ``broker_pool_limit`` to the store, which opens a connection for each concurrent call."""

from __future__ import annotations

import threading

from taskmq.errors import TransportTimeout
from taskmq.support.deadlines import left
from taskmq.transports.redis.options import Options

__all__ = ["ConnectionLimit"]


class ConnectionLimit:
    """A ``with`` block that at most ``size`` threads are in; any number for ``None`` or 0."""

    def __init__(self, size: int | None, options: Options) -> None:
        self._slots = threading.Semaphore(size) if size else None
        self._options = options

    def __enter__(self) -> None:
        if self._slots is not None and not self._slots.acquire(timeout=left(self._options.timeout)):
            raise TransportTimeout(
                f"{self._options.where}: all connections that broker_pool_limit allows are busy"
            )

    def __exit__(self, *error: object) -> None:
        if self._slots is not None:
            self._slots.release()
