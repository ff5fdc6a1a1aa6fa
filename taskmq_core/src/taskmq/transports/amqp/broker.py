"""One broker connection with one channel, over any of kombu's transports.

Neither kombu nor py-amqp is thread-safe: a link is used by one thread, or under its owner's lock.
"""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Any
from urllib.parse import urlsplit

from amqp import PreconditionFailed
from kombu.connection import Connection

from taskmq.base.deadlines import left
from taskmq.base.drivers.amqp_frames import FrameReader
from taskmq.base.drivers.redis_tls import verified
from taskmq.errors import ConfigError
from taskmq.transports._poll import POLLIN, new_poll

from .notice import CONTENT_TYPE
from .options import GENERIC, Options
from .publish_frames import TRANSIENT, Outgoing, frames_of

__all__ = ["Broker", "Link"]

TLS_NAMES = {"ca": "ca_certs", "cert": "certfile", "key": "keyfile"}
NINE_IS_HIGHEST = frozenset({"mongodb"})
ZERO_IS_HIGHEST = frozenset({"redis", "rediss", "sentinel"})
"""The non-AMQP transports with priorities 0 to 9, by whether 9 or 0 is the most urgent. Kombu does
not expose this."""
MAX_DRAINED = 512
"""The most messages read from the socket before other work is done."""
READ_AHEAD = 65_536
"""Bytes per read. Reading frame by frame takes six system calls for a message."""
STEP = 0.05
"""The timeout of each poll of a broker that has no socket to watch, in seconds."""


class Broker:
    """Opens links to the configured broker."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.is_amqp = options.is_amqp
        if not self.is_amqp:
            _check_known(options)
        self.where = options.where
        self._urls = options.brokers
        self._at = 0  # the one that answered last

    def open(self, *, heartbeat: float, on_blocked: Callable[[bool], None] | None = None) -> Link:
        """Connect to the first broker that answers, starting with the last one that did.

        Each attempt is limited by ``connect_timeout``. Raises the driver's errors. ``on_blocked``
        is called with true when the broker stops accepting messages, and with false when it
        resumes.
        """
        first, count = self._at, len(self._urls)
        for turn in range(count):
            at = (first + turn) % count
            try:
                link = self._open(self._urls[at], heartbeat, on_blocked)
            except Exception:
                if turn + 1 == count:
                    raise
            else:
                self._at = at
                break
        return link

    def _open(self, url: str, heartbeat: float, on_blocked: Callable[[bool], None] | None) -> Link:
        options = self.options
        connect_timeout = left(options.connect_timeout)
        forwarded: dict[str, Any] = dict(options.forwarded)
        if self.is_amqp:
            forwarded |= {
                "write_timeout": options.publish_timeout,
                "client_properties": {"connection_name": f"taskmq {options.namespace}"},
            }
            if on_blocked is not None:
                forwarded["on_blocked"] = lambda *_: on_blocked(True)
                forwarded["on_unblocked"] = lambda *_: on_blocked(False)
        connection = (options.connect or Connection)(
            url,
            connect_timeout=connect_timeout,
            heartbeat=heartbeat,
            ssl=self._tls(url),
            transport_options=forwarded,
        )
        return Link(connection, is_amqp=self.is_amqp, timeout=options.publish_timeout)

    @property
    def delays(self) -> bool:
        """Whether the broker can delay a message, with a TTL and a dead-letter exchange."""
        return self.is_amqp

    @property
    def top_priority(self) -> int:
        """The most urgent priority of a message; 0 where there are none."""
        if self.is_amqp:
            return self.options.max_priority
        return 9 if self._scheme in (*NINE_IS_HIGHEST, *ZERO_IS_HIGHEST) else 0

    def priority_of(self, priority: int) -> int:
        """Map the engine's priorities, -9 to 9, onto the broker's scale."""
        top = self.top_priority
        level = max(0, min(top, round((priority + 9) * top / 18)))
        return top - level if self._scheme in ZERO_IS_HIGHEST else level

    @property
    def _scheme(self) -> str:
        return urlsplit(self.options.broker).scheme

    def _tls(self, url: str) -> Any:
        if urlsplit(url).scheme == "rediss":  # kombu would accept any certificate
            files = self.options.tls.items()
            return verified({f"ssl_{TLS_NAMES[name]}": path for name, path in files})
        if urlsplit(url).scheme != "amqps":
            return None
        named = {TLS_NAMES[name]: path for name, path in self.options.tls.items()}
        host = urlsplit(url).hostname
        return {"cert_reqs": ssl.CERT_REQUIRED, "server_hostname": host, **named}


def _check_known(options: Options) -> None:
    try:
        Connection(options.broker).get_transport_cls()
    except (ImportError, KeyError) as error:
        raise ConfigError(
            f"{GENERIC}{options.where!r}: kombu cannot load this transport: {error}"
        ) from error


class Link:
    """An open connection and its channel."""

    def __init__(self, connection: Any, *, is_amqp: bool, timeout: float) -> None:
        self._is_amqp = is_amqp
        self._kombu = connection
        self._transport = connection.transport
        self._raw = self._transport.establish_connection()
        self._timeout: float | None = None
        if is_amqp:
            self.set_timeout(timeout)
            self._reader = FrameReader.of(self._raw)
            self._reader.read_ahead = READ_AHEAD
        try:
            self.channel = self._transport.create_channel(self._raw)
        except BaseException:
            self.close()
            raise

    def set_timeout(self, seconds: float) -> None:
        """Set the timeout for each later reply."""
        if self._is_amqp and seconds != self._timeout:
            self._socket.settimeout(seconds)
            self._timeout = seconds

    def declare_queue(self, name: str, arguments: dict[str, Any]) -> None:
        """Declare a durable queue. A virtual host whose default type is quorum refuses priorities:
        only then is the type given, because existing queues were declared without it."""
        settings = {"queue": name, "durable": True, "auto_delete": False}
        if not (self._is_amqp and "x-max-priority" in arguments):
            self.channel.queue_declare(arguments=arguments, **settings)
            return
        channel = self._transport.create_channel(self._raw)  # a refusal resets its channel
        try:
            channel.queue_declare(arguments=arguments, **settings)
        except PreconditionFailed as error:
            try:
                channel.queue_declare(
                    arguments={**arguments, "x-queue-type": "classic"}, **settings
                )
            except PreconditionFailed:
                raise error from None
        channel.close()

    # -- sending -----------------------------------------------------------------------------

    def publish(self, messages: Sequence[Outgoing]) -> None:
        """With AMQP, that is one write: with a packet each, every message would wake the broker."""
        if self._is_amqp:
            channel = self.channel.channel_id
            self._raw.transport.write(b"".join([frames_of(channel, each) for each in messages]))
            return
        for each in messages:
            message = self.channel.prepare_message(
                each.body,
                priority=each.priority,
                content_type=CONTENT_TYPE,
                content_encoding="utf-8",
                properties={"delivery_mode": TRANSIENT, "message_id": each.message_id},
            )
            self.channel.basic_publish(
                message, exchange=each.exchange, routing_key=each.routing_key
            )

    # -- receiving ---------------------------------------------------------------------------

    def drain(self, timeout: float) -> None:
        """Handle one message or reply. Raises ``TimeoutError`` if none arrives."""
        self._transport.drain_events(self._raw, timeout=timeout)

    def drain_all(self, wakeup: int, timeout: float) -> None:
        """Wait for input, ``timeout`` or a readable ``wakeup``, and handle what has arrived."""
        if not self._is_amqp:
            with contextlib.suppress(TimeoutError):
                self.drain(min(timeout, STEP))
                for _ in range(MAX_DRAINED):
                    self.drain(0.001)
            return
        if not self._has_pending():
            waiter = new_poll()
            waiter.register(wakeup, POLLIN)
            waiter.register(self._socket, POLLIN)
            waiter.poll(timeout * 1000)
        with contextlib.suppress(TimeoutError):
            for _ in range(MAX_DRAINED):
                self._reader.blocking_read(0)

    def heartbeat(self) -> None:
        """Send heartbeats and detect missed ones. Call it twice per interval."""
        if self._is_amqp:
            self._raw.heartbeat_tick(rate=2)

    @property
    def _socket(self) -> Any:
        return self._raw.transport.sock

    def _has_pending(self) -> bool:
        """Whether our buffer or the TLS layer has input that a poll would miss."""
        if self._reader.has_frame:
            return True
        pending = getattr(self._socket, "pending", None)
        return pending is not None and pending() > 0

    # -- ending ------------------------------------------------------------------------------

    def close(self) -> None:
        """Close gracefully, with a short timeout, ignoring errors."""
        if self._is_amqp:
            with contextlib.suppress(Exception):
                self._socket.settimeout(1.0)
        with contextlib.suppress(Exception):
            self._transport.close_connection(self._raw)
        self.drop()

    def drop(self) -> None:
        """Close the socket without the closing handshake."""
        with contextlib.suppress(Exception):
            self._raw.collect()

    def abandon(self) -> None:
        """In a forked child, close only the descriptor: the connection is the parent's."""
        if not self._is_amqp:
            return
        with contextlib.suppress(Exception):
            held: socket.socket = self._socket
            os.close(held.detach())
