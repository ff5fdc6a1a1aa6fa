"""Apply ``broker_pool_limit`` to the store, which opens a connection for each concurrent call."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any, TypeVar

from taskmq.errors import TransportTimeout
from taskmq.support.deadlines import left
from taskmq.transports.redis.options import Options
from taskmq_celery.wire.pool_timeout import pool_timeout_error

__all__ = ["ConnectionLimit"]

T = TypeVar("T")


class ConnectionLimit:
    """A ``with`` block that admits at most ``broker_pool_limit`` threads, if that is set."""

    def __init__(self, conf: Any, options: Options) -> None:
        size = conf.broker_pool_limit
        self._slots = threading.Semaphore(size) if size else None
        self._conf, self._options = conf, options

    def publish(self, call: Callable[[], T]) -> T:
        """Run ``call`` within the limit.

        Raises kombu's ``OperationalError`` after ``broker_pool_acquire_timeout``. That is no
        `TransportError`, so the publish is not retried.
        """
        timeout = self._conf.broker_pool_acquire_timeout
        if self._slots is None or timeout is None:
            with self:
                return call()
        if not self._slots.acquire(timeout=timeout):
            raise pool_timeout_error(self._conf)
        try:
            return call()
        finally:
            self._slots.release()

    def __enter__(self) -> None:
        if self._slots is not None and not self._slots.acquire(timeout=left(self._options.timeout)):
            raise TransportTimeout(
                f"{self._options.where}: all connections that broker_pool_limit allows are busy"
            )

    def __exit__(self, *error: object) -> None:
        if self._slots is not None:
            self._slots.release()
