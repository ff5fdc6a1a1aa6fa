"""Deliver the messages of ``consumer.connection`` to the application's own consumers."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from selectors import EVENT_READ, DefaultSelector
from threading import Thread, current_thread
from typing import Any, TypeVar

from kombu.transport import virtual

from celery._bridge.supervision import SupervisedThread
from celery.utils.log import get_logger
from celery.utils.shutdown_requests import shutdown_on_exit
from celery.worker.eventloop import PATIENCE, call_on
from taskmq.base.late_binding import monotonic
from taskmq_celery.kombu_private import open_amqp_socket, wrap_deliveries
from taskmq_celery.wire.kombu_sockets import is_py_amqp

from .agent import Agent
from .connection import Connection
from .control import Control
from .events import Events
from .heart import Heart
from .mingle import Mingle
from .tasks import Tasks

__all__ = ("ClosingError", "StepMessages")

logger = get_logger("celery.worker.consumer.consumer")

T = TypeVar("T")

WAIT = 0.2
"""Seconds to wait for a message before checking whether the worker is stopping."""
READ_TIMEOUT = 0.001
COLLECT_SOCKET_TIMEOUT = 1
"""Socket timeout in seconds while closing a lost connection."""

OWN_CONNECTIONS = (Agent, Connection, Control, Events, Heart, Mingle, Tasks)
"""The steps that need no restart when the connection is lost."""


class ClosingError(Exception):
    """Raised to abandon reconnecting when the worker stops."""


class StepMessages:
    """A thread that waits for messages, and has the hub handle them.

    After a lost connection it restarts the application's steps on a new one. Any other error, such
    as one from a handler, stops the worker, as in Celery.
    """

    def __init__(self, consumer: Any) -> None:
        self._consumer = consumer
        self._next_heartbeat = 0.0
        self._handling_in: Thread | None = None
        self._thread = SupervisedThread(copy_context().run, "consumer-steps", (self._run,))
        self._thread.start()

    def join(self) -> None:
        """Wait for the thread, before the steps cancel their consumers: a connection is not
        thread-safe. A warm shutdown waits for a running handler without a limit."""
        deadline = monotonic() + PATIENCE
        while self._thread.is_alive() and current_thread() not in (self._thread, self._handling_in):
            if self._handling_in is not None and not self._consumer.controller._terminated:
                deadline = monotonic() + PATIENCE
            elif monotonic() >= deadline:
                logger.warning("The consumer steps did not stop in %g s", PATIENCE)
                return
            self._thread.join(WAIT)

    def _on_hub(self, function: Callable[..., T], *args: object) -> T:
        return call_on(self._consumer.hub, partial(function, *args))

    def _handle(self, function: Callable[..., T], *args: object) -> T:
        """Make a call that may run a message handler."""
        self._handling_in = current_thread()
        try:
            return function(*args)
        finally:
            self._handling_in = None

    def _run(self) -> None:
        consumer, is_lost = self._consumer, False
        errors = consumer.connection_errors
        if consumer.app.conf.broker_channel_error_retry:
            errors += consumer.channel_errors
        while not consumer.closing:
            try:
                with shutdown_on_exit():
                    if is_lost:
                        self._restart_steps()
                    is_lost = False
                    self._serve(consumer.connection)
            except ClosingError:
                return
            except errors as error:
                if consumer.closing:
                    return
                if not consumer.app.conf.broker_connection_retry:
                    raise
                self._on_hub(consumer.on_connection_error_after_connected, error)
                is_lost = True

    def _serve(self, connection: Any) -> None:
        """Handle messages until the worker stops, or the application replaces the connection."""
        read = partial(self._read, connection)
        if isinstance(connection.transport, virtual.Transport):
            wrap_deliveries(connection.transport, partial(self._on_hub, self._handle))
        else:
            read = partial(self._handle, read)
        # Timers may use an AMQP connection too, so only the hub touches its one socket.
        on_hub = is_py_amqp(connection) and self._consumer.hub is not None
        while not self._consumer.closing and self._consumer.opened is connection:
            if not on_hub:
                read(WAIT)
            elif not self._on_hub(read, READ_TIMEOUT):
                _wait_for_data(open_amqp_socket(connection))

    def _read(self, connection: Any, timeout: float) -> bool:
        """Send a due heartbeat, and handle one event. Returns whether there was one."""
        interval = connection.get_heartbeat_interval()
        if interval and monotonic() >= self._next_heartbeat:
            rate = self._consumer.app.conf.broker_heartbeat_checkrate
            self._next_heartbeat = monotonic() + interval / rate
            connection.heartbeat_check(rate)
        try:
            connection.drain_events(timeout=timeout)
        except TimeoutError:
            return False
        return True

    def _restart_steps(self) -> None:
        consumer = self._consumer
        steps = [step for step in consumer.steps if not isinstance(step, OWN_CONNECTIONS)]
        if consumer.opened is not None:
            self._on_hub(self._stop_steps, steps)
        consumer.connection = consumer.connect()
        for step in steps:
            self._on_hub(step.start, consumer)

    def _stop_steps(self, steps: list[Any]) -> None:
        consumer = self._consumer
        with suppress(Exception):  # the connection is dead, so any error is possible
            consumer.opened.collect(socket_timeout=COLLECT_SOCKET_TIMEOUT)
        for step in reversed(steps):
            with suppress(Exception):
                step.stop(consumer)
        consumer.opened = None


def _wait_for_data(sock: Any) -> None:
    """Wait up to `WAIT`. If the socket is closed, the next read reports that."""
    with suppress(OSError, ValueError), DefaultSelector() as selector:
        selector.register(sock, EVENT_READ)
        selector.select(WAIT)
