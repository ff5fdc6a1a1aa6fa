"""Broker access outside the consumer: depths, purges, dead letters and revocations."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any

from taskmq.errors import TaskmqError, TransportUnavailable
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.kombu_sockets import socket_options

from .drivers import driver_class
from .drivers.base import Driver

__all__ = ["BrokerAdmin"]

IDLE_TIMEOUT = 15.0
CLOSE_TIMEOUT = 1.0


class BrokerAdmin:
    """Lends one lazily connected driver to one thread at a time."""

    def __init__(self, app: CeleryApp) -> None:
        self._app = app
        self._lock = threading.RLock()
        self._driver: Driver | None = None
        self._learned: dict[str, Any] = {}
        self._used_at = 0.0

    @cached_property
    def kind(self) -> type[Driver]:
        return driver_class(self._app.connection_for_read())

    @contextmanager
    def driver(self) -> Iterator[Driver]:
        """Raises `TransportUnavailable` for any error of the broker's client."""
        with self._lock:
            if self._driver is None:
                options = socket_options(self._app.conf)
                connection = self._app.connection_for_read(transport_options=options)
                self._driver = self.kind(self._app, connection, self._learned)
            driver, self._used_at = self._driver, time.monotonic()
            try:
                yield driver
            except TaskmqError:
                raise
            except Exception as error:
                uri = driver.connection.as_uri()
                self.close()
                raise TransportUnavailable(f"the broker {uri} failed: {error}") from error

    def close_if_idle(self) -> None:
        """Close an idle connection. It has no heartbeats, so the broker would keep it if this host
        died."""
        with self._lock:
            if time.monotonic() - self._used_at > IDLE_TIMEOUT:
                self.close()

    def close(self) -> None:
        """Close the connection, unless another thread is waiting on it for a silent broker."""
        if not self._lock.acquire(timeout=CLOSE_TIMEOUT):
            return
        try:
            driver, self._driver = self._driver, None
            if driver is not None:
                driver.close()
        finally:
            self._lock.release()
