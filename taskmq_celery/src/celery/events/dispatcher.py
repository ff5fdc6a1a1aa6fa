"""Sending events."""

from __future__ import annotations

import os
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar

from kombu.messaging import Producer

from celery._state import app_or_default
from celery.utils.nodenames import anon_nodename
from celery.utils.time import utcoffset
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.configuration.broker_urls import carries_control

from .event import EVENT_EXCHANGE_NAME, Event, get_exchange, group_from

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("EventDispatcher",)

TRANSIENT = 1
"""The delivery mode of messages that need not survive a broker restart."""
MAX_BUFFERED = 10_000
"""The maximum number of unsent events that are buffered. The oldest are dropped first."""


class EventDispatcher:
    """Sends the events of one ``hostname`` over a kombu connection or channel.

    ``groups`` restricts the event groups that are sent; empty means all. Events in ``buffer_group``
    are batched until there are ``buffer_limit`` of them or `flush` is called, and
    ``on_send_buffered`` is called for each. With ``buffer_while_offline``, an event that cannot be
    sent is buffered for `flush`; otherwise `send` raises the driver's error.

    On a broker without exchanges, such as an SQL database or an engine store, ``enabled`` is false.
    The class is thread-safe, and `close` waits for a send in progress.
    """

    DISABLED_TRANSPORTS: ClassVar[set[str]] = {"sql"}

    app: Any = None
    on_enabled: set[Callable[[], Any]]
    on_disabled: set[Callable[[], Any]]

    def __init__(
        self,
        connection: Any = None,
        hostname: str | None = None,
        enabled: bool = True,
        channel: Any = None,
        buffer_while_offline: bool = True,
        app: Celery | None = None,
        serializer: str | None = None,
        groups: Iterable[str] | None = None,
        delivery_mode: int = TRANSIENT,
        buffer_group: Iterable[str] | None = None,
        buffer_limit: int = 24,
        on_send_buffered: Callable[[], Any] | None = None,
    ) -> None:
        self.app = app_or_default(app or self.app)
        self.connection = connection
        self.channel = channel
        if channel is not None and connection is None:
            self.connection = channel.connection.client
        self.hostname = hostname or anon_nodename()
        self.buffer_while_offline = buffer_while_offline
        self.buffer_group = frozenset(buffer_group or ())
        self.buffer_limit = buffer_limit
        self.on_send_buffered = on_send_buffered
        self.serializer = serializer or self.app.conf.event_serializer
        self.delivery_mode = delivery_mode
        self.groups: Any = set(groups or ())
        self.clock = self.app.clock
        self._rounds_offsets = follows_5_6(self.app.conf, Choice.EVENT_UTC_OFFSET)
        self.pid = os.getpid()
        self.headers = {"hostname": self.hostname}
        self.on_enabled, self.on_disabled = set(), set()
        self.mutex = threading.RLock()
        self.producer: Any = None
        self._closed = False
        self._outbound_buffer: deque[tuple[Any, str]] = deque(maxlen=MAX_BUFFERED)
        self._group_buffer: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)

        conf, broker = self.app.conf, self.connection
        if broker is None and carries_control(conf.broker_write_url):
            broker = self.app.connection_for_write()
        self.enabled = bool(enabled)
        self.exchange: Any = None
        if broker is not None:
            self.exchange = get_exchange(broker, conf.event_exchange or EVENT_EXCHANGE_NAME)
        if broker is None or broker.transport.driver_type in self.DISABLED_TRANSPORTS:
            self.enabled = False
        if self.enabled:
            self.enable()

    def __enter__(self) -> EventDispatcher:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    # -- enabling ----------------------------------------------------------------------------

    def enable(self) -> None:
        """Start sending. Also reopens a closed dispatcher."""
        with self.mutex:
            self.producer = Producer(
                self.channel or self.connection,
                exchange=self.exchange,
                serializer=self.serializer,
                auto_declare=False,
            )
            self._closed = False
            self.enabled = True
        for callback in self.on_enabled:
            callback()

    def disable(self) -> None:
        """Send nothing until `enable`."""
        if self.enabled:
            self.enabled = False
            self.close()
            for callback in self.on_disabled:
                callback()

    def close(self) -> None:
        """Drop the producer. Buffered events remain, for `enable` and `flush`."""
        with self.mutex:
            self._closed = True
            self.producer = None

    @property
    def publisher(self) -> Any:
        """The producer, by its old name."""
        return self.producer

    @publisher.setter
    def publisher(self, producer: Any) -> None:
        self.producer = producer

    # -- sending -----------------------------------------------------------------------------

    def send(
        self,
        type: str,
        blind: bool = False,
        utcoffset: Callable[[], float] = utcoffset,
        retry: bool = False,
        retry_policy: Mapping[str, Any] | None = None,
        Event: Callable[..., dict[str, Any]] = Event,  # noqa: N803  # Celery's parameter
        **fields: Any,
    ) -> None:
        """Send an event, or buffer it if its group is batched.

        ``blind`` leaves the logical clock unchanged. ``Event`` is the event factory.
        """
        if not self.enabled or not self._is_enabled_type(type):
            return
        group = group_from(type)
        event = self._build_event(type, fields, blind, Event, utcoffset)
        if group in self.buffer_group:
            self._add_to_batch(group, event)
            return
        with self.mutex:
            if self.producer is not None and not self._closed:
                key = type.replace("-", ".")
                self._publish(event, self.producer, key, retry, retry_policy)

    def publish(
        self,
        type: str,
        fields: dict[str, Any],
        producer: Any,
        blind: bool = False,
        Event: Callable[..., dict[str, Any]] = Event,  # noqa: N803  # Celery's parameter
        **kwargs: Any,
    ) -> None:
        """Send an event with the caller's producer, even if the dispatcher is disabled or closed.

        ``kwargs`` are ``retry`` and ``retry_policy``.
        """
        event = self._build_event(type, fields, blind, Event)
        with self.mutex:
            self._publish(event, producer, type.replace("-", "."), **kwargs)

    def publish_together(
        self, events: Iterable[tuple[str, dict[str, Any]]], producer: Any, **kwargs: Any
    ) -> None:
        """Like `publish`, for several ``(type, fields)`` events of one group in one message."""
        batch = [self._build_event(type, fields) for type, fields in events]
        if batch:
            key = f"{group_from(batch[0]['type'])}.multi"
            with self.mutex:
                self._publish(batch, producer, key, **kwargs)

    def flush(self, errors: bool = True, groups: bool = True) -> None:
        """Send the buffered events: unsent ones (``errors``) and batched ones (``groups``)."""
        with self.mutex:
            if self._closed:
                return
            if errors:
                self.send_buffered(self.producer)
            if groups:
                for group, buffered in self._group_buffer.items():
                    self._send_group(group, buffered)

    @property
    def buffered_count(self) -> int:
        """The number of events buffered because they could not be sent."""
        return len(self._outbound_buffer)

    def send_buffered(self, producer: Any) -> None:
        """Retry the events that could not be sent."""
        with self.mutex:
            for _ in range(self.buffered_count):
                self._resend(producer)

    def extend_buffer(self, other: EventDispatcher) -> None:
        """Take over another dispatcher's unsent events."""
        self._outbound_buffer.extend(other._outbound_buffer)

    def _is_enabled_type(self, type: str) -> bool:
        return not self.groups or group_from(type) in self.groups

    def _add_to_batch(self, group: str, event: dict[str, Any]) -> None:
        with self.mutex:
            buffered = self._group_buffer[group]
            buffered.append(event)
            full = len(buffered) >= self.buffer_limit
            if full:
                self.flush()
        if not full and self.on_send_buffered is not None:
            self.on_send_buffered()

    def _resend(self, producer: Any) -> None:
        event, key = self._outbound_buffer.popleft()
        try:
            self._publish(event, producer, key)
        except Exception:
            self._outbound_buffer.appendleft((event, key))
            raise

    def _send_group(self, group: str, buffered: list[dict[str, Any]]) -> None:
        """Send a group's batch. Events that arrive meanwhile stay buffered."""
        batch = buffered[:]
        if batch:
            self._publish(batch, self.producer, f"{group}.multi")
            del buffered[: len(batch)]

    def _build_event(
        self,
        type: str,
        fields: Mapping[str, Any],
        blind: bool = False,
        factory: Callable[..., dict[str, Any]] = Event,
        utcoffset: Callable[[], float] = utcoffset,
    ) -> dict[str, Any]:
        defaults = {"hostname": self.hostname, "clock": None if blind else self.clock.forward()}
        offset = utcoffset()
        if self._rounds_offsets:
            offset = int(offset // 1)
        return factory(type, utcoffset=offset, pid=self.pid, **{**defaults, **fields})

    def _publish(
        self,
        event: Any,
        producer: Any,
        routing_key: str,
        retry: bool = False,
        retry_policy: Mapping[str, Any] | None = None,
    ) -> None:
        try:
            producer.publish(
                event,
                routing_key=routing_key,
                exchange=self.exchange.name,
                retry=retry,
                retry_policy=retry_policy,
                declare=[self.exchange],
                serializer=self.serializer,
                headers=self.headers,
                delivery_mode=self.delivery_mode,
            )
        except Exception:
            if not self.buffer_while_offline:
                raise
            self._outbound_buffer.append((event, routing_key))
