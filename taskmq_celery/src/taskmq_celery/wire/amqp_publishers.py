"""Keep a worker's publishing connections to RabbitMQ from waiting forever.

A worker waits for publisher confirms, which Celery does not. So it has to detect the two cases in
which no confirm arrives: the connection is half-open, or an alarm has blocked it.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any

from amqp.exceptions import MessageNacked, RecoverableConnectionError
from kombu.transport.pyamqp import Channel

__all__ = ["round_trip", "watch_connections"]

logger = logging.getLogger("celery.worker.consumer.consumer")

SILENCE_TIMEOUT = 3.0
"""Seconds without a reply after which a connection is tested. Also the test's timeout."""
BLOCKED = (
    "RabbitMQ blocks publishers during a memory or disk alarm. Until it ends, tasks publish "
    "without confirms, as in Celery: their messages are lost if RabbitMQ restarts meanwhile."
)


def watch_connections(template: Any, *, confirm: bool) -> None:
    """Watch every connection that ``template``, or a clone of it, opens from now on.

    ``confirm`` turns on publisher confirms that are not awaited during an alarm. The app's own
    ``confirm_publish`` option keeps its meaning.
    """
    plain = template.clone()

    def on_open(connection: Any) -> None:
        connection.drain_events = _Watch(connection, plain)
        if confirm and not connection.confirm_publish:
            connection.confirm_publish, connection.Channel = True, _ConfirmedChannel

    template.transport_options = {**template.transport_options, "on_open": on_open}


def round_trip(channel: Any) -> None:
    """Wait until RabbitMQ has read what was sent on a watched channel, or has blocked it."""
    watch: _Watch = channel.connection.drain_events
    if not watch.is_blocked:
        watch.ends_when_blocked = True
        try:
            with suppress(_BlockedError):
                channel.basic_qos(0, 0, False)  # a no-op for a publisher, but it has a reply
        finally:
            watch.ends_when_blocked = False


class _BlockedError(Exception):
    """Interrupts a wait when RabbitMQ blocks the connection."""


class _Watch:
    """Replaces ``drain_events`` of a py-amqp connection, through which all its waits go."""

    def __init__(self, connection: Any, plain: Any) -> None:
        self.is_blocked = self.ends_when_blocked = self._is_testing = False
        self._connection, self._plain = connection, plain
        self._drain = connection.drain_events
        connection.on_blocked, connection.on_unblocked = self._on_blocked, self._on_unblocked

    def __call__(self, timeout: float | None = None) -> None:
        if timeout is not None or self._is_testing:
            self._drain(timeout=SILENCE_TIMEOUT if timeout is None else timeout)
            return
        while not self._receives_anything():
            # If the whole broker is unresponsive it may still accept the message, so a retry could
            # make a duplicate.
            if not self.is_blocked and self._is_broker_up():
                self._test()
                return

    def _receives_anything(self) -> bool:
        with suppress(TimeoutError):
            self._drain(timeout=SILENCE_TIMEOUT)
            return True
        return False

    def _is_broker_up(self) -> bool:
        with suppress(Exception), self._plain.clone() as other:  # any failure means no
            other.ensure_connection(max_retries=len(other.alt), interval_start=0, interval_step=0)
            return True
        return False

    def _test(self) -> None:
        """Distinguish a slow reply from a half-open connection."""
        self._is_testing = True
        try:
            self._connection.channel().close()
        except TimeoutError:
            if not self.is_blocked:
                self._connection.collect()
                raise RecoverableConnectionError("the connection is half-open") from None
        finally:
            self._is_testing = False

    def _on_blocked(self, _reason: str) -> None:
        self.is_blocked = True
        if self.ends_when_blocked:
            raise _BlockedError

    def _on_unblocked(self) -> None:
        self.is_blocked = False


class _ConfirmedChannel(Channel):
    _published = _confirmed = 0
    """Sequence numbers of messages. They start again when py-amqp reopens the channel."""
    _refused: int | None = None
    _has_warned = False

    def open(self) -> Any:
        self._published = self._confirmed = 0
        return super().open()

    def basic_publish_confirm(self, *args: Any, **kwargs: Any) -> None:
        """Raises ``MessageNacked`` if a queue refuses the message."""
        watch: _Watch = self.connection.drain_events
        timeout = kwargs.pop("confirm_timeout", None) or kwargs.get("timeout")
        if not self._published:
            self.events["basic_ack"].add(self._on_confirm)
            self.events["basic_nack"].add(self._on_refusal)
            self.confirm_select(nowait=True)
        super().basic_publish(*args, **kwargs)
        self._published, self._refused = self._published + 1, None
        while self._confirmed < self._published and not watch.is_blocked:
            watch(timeout)
        if self._refused == self._published:
            raise MessageNacked
        if self._confirmed < self._published and not self._has_warned:
            self._has_warned = True
            logger.warning(BLOCKED)

    def _on_confirm(self, tag: int, _multiple: bool) -> None:
        self._confirmed = max(self._confirmed, tag)

    def _on_refusal(self, tag: int, multiple: bool) -> None:
        self._refused = tag
        self._on_confirm(tag, multiple)
