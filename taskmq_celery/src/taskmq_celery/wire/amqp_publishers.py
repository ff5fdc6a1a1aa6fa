"""Keep a connection that publishes to RabbitMQ from waiting forever.

No reply arrives in two cases: the connection is half-open, or an alarm has blocked it.
"""

from __future__ import annotations

import math
import time
from contextlib import suppress
from typing import Any

from amqp.exceptions import RecoverableConnectionError
from kombu.connection import Connection

from taskmq.base.drivers.amqp_frames import shut_down

__all__ = ["Watch", "round_trip", "watch_connections"]


SILENCE_TIMEOUT = 3.0
"""Seconds without a reply after which a connection is tested. Also the test's timeout."""


def watch_connections(template: Any) -> None:
    """Watch every connection that ``template``, or a clone of it, opens from now on. Its publishes
    are confirmed only if the app has set ``confirm_publish``."""
    template.transport_options = {**template.transport_options, "on_open": _watch}


def _watch(connection: Any) -> None:
    connection.drain_events = Watch(connection)


def round_trip(channel: Any) -> None:
    """Wait until RabbitMQ has read what was sent on a watched channel, or has blocked it."""
    watch: Watch = channel.connection.drain_events
    if not watch.is_blocked:
        watch.ends_when_blocked = True
        try:
            with suppress(_BlockedError):
                channel.basic_qos(0, 0, False)  # a no-op for a publisher, but it has a reply
        finally:
            watch.ends_when_blocked = False


class _BlockedError(Exception):
    """Interrupts a wait when RabbitMQ blocks the connection."""


class Watch:
    """Can replace ``drain_events`` of a py-amqp connection, through which all its waits go."""

    def __init__(self, connection: Any) -> None:
        self.is_blocked = self.ends_when_blocked = self._is_testing = False
        self._connection = connection
        self._drain = connection.drain_events
        connection.on_blocked, connection.on_unblocked = self._on_blocked, self._on_unblocked

    def __call__(self, timeout: float | None = None) -> None:
        if timeout is not None or self._is_testing:
            self._drain(timeout=SILENCE_TIMEOUT if timeout is None else timeout)
        else:
            self.wait_until(math.inf)

    def wait_until(self, deadline: float) -> bool:
        """Handle one reply, unless that monotonic time comes first. Raises a connection error."""
        while (left := deadline - time.monotonic()) > 0:
            if self._receives_anything(min(left, SILENCE_TIMEOUT)):
                return True
            # If the whole broker is unresponsive it may still accept the message, so a retry could
            # make a duplicate.
            if not self.is_blocked and self._is_broker_up():
                self._test()
                return True
        return False

    def disconnect(self) -> None:
        """Close the connection without the handshakes of AMQP and TLS, which would get no reply."""
        shut_down(self._connection)
        self._connection.collect()

    def _receives_anything(self, timeout: float) -> bool:
        with suppress(TimeoutError):
            self._drain(timeout=timeout)
            return True
        return False

    def _is_broker_up(self) -> bool:
        settings = {**self._connection.client.info(), "transport_options": {}}
        with suppress(Exception), Connection(**settings) as other:  # any failure means no
            other.ensure_connection(max_retries=len(other.alt), interval_start=0, interval_step=0)
            return True
        return False

    def _test(self) -> None:
        """Distinguish a slow reply from a half-open connection."""
        self._is_testing, usual = True, self._connection.drain_events
        self._connection.drain_events = self  # It bounds the waits of the test.
        try:
            self._connection.channel().close()
        except TimeoutError:
            if not self.is_blocked:
                self.disconnect()
                raise RecoverableConnectionError("the connection is half-open") from None
        finally:
            self._is_testing, self._connection.drain_events = False, usual

    def _on_blocked(self, _reason: str) -> None:
        self.is_blocked = True
        if self.ends_when_blocked:
            raise _BlockedError

    def _on_unblocked(self) -> None:
        self.is_blocked = False
