"""Receive events and control replies on one kombu connection."""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from kombu.entity import Queue
from kombu.messaging import Consumer, Producer
from kombu.serialization import loads

from taskmq.errors import TransportUnavailable
from taskmq.transport.event_source import JobEvent, Unreadable, Update, WorkerEvent
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.broker_urls import carries_control
from taskmq_celery.wire.kombu_sockets import SubscriptionCheck, is_py_amqp, socket_options
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.queue_names import QueueNames
from taskmq_celery.wire.send_time import with_send_times

from .control import CeleryControl
from .messages import ACCEPTED, read_event, read_reply

__all__ = ["CeleryEvents"]

AMQP_HEARTBEAT = 10
REPLY_TTL = 10.0
REPORTS: dict[str, dict[str, Any]] = {
    "active_queues": {},
    "stats": {"taskmq": True},
    "active": {"safe": True},
    "registered": {"taskinfoitems": ["rate_limit"]},
}
"""Commands and their arguments. With ``safe``, a task's arguments are its ``argsrepr``."""
UNREADABLE_EVENT = Unreadable(
    "Some events were skipped because they are not valid JSON or msgpack. "
    "Set event_serializer = 'json'."
)
UNREADABLE_REPLY = Unreadable(
    "Some workers do not answer remote control in JSON or msgpack, so their pool and queues are "
    "unknown. They answer in their task_serializer."
)


class CeleryEvents:
    """Implements `taskmq.transport.event_source.EventSource`."""

    def __init__(self, app: CeleryApp, names: QueueNames) -> None:
        self._app, self._names = app, names

    @property
    def can_broadcast(self) -> bool:
        return carries_control(self._app.conf.broker_read_url)

    @contextmanager
    def subscribe(self, *, job_events: bool) -> Iterator[_Subscription]:
        options = socket_options(self._app.conf)
        connection = self._app.connection_for_read(
            heartbeat=AMQP_HEARTBEAT, transport_options=options
        )
        try:
            connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
            yield _Subscription(
                self._app, connection, "#" if job_events else "worker.#", self._names
            )
        except Exception as error:  # any broker client's error
            with suppress(Exception):  # closing it politely would wait for the broker
                connection.collect(socket_timeout=0.1)
            raise TransportUnavailable(f"{connection.as_uri()}: {error}") from error
        with suppress(Exception):
            connection.release()

    def queues(self) -> set[str]:
        return self._names.all()

    def remote_control(self) -> CeleryControl:
        return CeleryControl(self._app)


class _Subscription:
    """kombu's mailbox blocks while it collects replies, and decodes whatever the app accepts. So
    commands are published here, and their replies arrive between the events."""

    def __init__(
        self, app: CeleryApp, connection: Any, routing_key: str, names: QueueNames
    ) -> None:
        self._connection, self._names = connection, names
        self._mailbox, self._id = app.control.mailbox, str(uuid.uuid4())
        self._updates: list[Update] = []
        channel = connection.default_channel
        receiver = app.events.Receiver(
            channel, routing_key=routing_key, queue_exclusive=True, queue_durable=False
        )
        replies = Queue(
            f"{self._id}.{self._mailbox.reply_exchange.name}",
            exchange=self._mailbox.reply_exchange,
            routing_key=self._id,
            durable=False,
            exclusive=True,
            auto_delete=True,
        )
        for queue, callback in ((receiver.queue, self._on_event), (replies, self._on_reply)):
            Consumer(channel, [queue], no_ack=True, on_message=callback).consume()
        self._producer = Producer(channel, self._mailbox.exchange)
        self._drain: Callable[..., object] = connection.drain_events
        if broker_of(app.conf).broadcasts_by_pubsub:
            self._drain = SubscriptionCheck(app.conf, connection, channel, probes=True).drain_events

    def receive(self, timeout: float) -> list[Update]:
        with suppress(TimeoutError):
            self._drain(timeout=timeout)
        if is_py_amqp(self._connection):
            self._connection.heartbeat_check()
        updates, self._updates = self._updates, []
        for update in updates:
            if isinstance(update, WorkerEvent):
                self._names.add(update.queues or ())
            elif isinstance(update, JobEvent) and update.queue:
                self._names.add([update.queue])
        return updates

    def request_reports(self) -> None:
        for command, arguments in REPORTS.items():
            self._broadcast(command, arguments)

    def enable_job_events(self) -> None:
        self._broadcast("enable_events", {})

    def _broadcast(self, command: str, arguments: dict[str, Any]) -> None:
        """A reply repeats the ticket, so the ticket is the command's name."""
        message = {
            "method": command,
            "arguments": arguments,
            "destination": None,
            "ticket": command,
            "reply_to": {"exchange": self._mailbox.reply_exchange.name, "routing_key": self._id},
        }
        self._producer.publish(
            message,
            serializer=self._mailbox.serializer,
            headers={"clock": 1, "expires": time.time() + REPLY_TTL},
            expiration=REPLY_TTL,  # a busy solo worker must not find a backlog of polls
        )

    def _on_event(self, message: Any) -> None:
        body = self._decoded(message, UNREADABLE_EVENT)
        batch = with_send_times(body, message.headers) if isinstance(body, list) else [body]
        events = map(read_event, batch)
        self._updates += [event for event in events if event is not None]

    def _on_reply(self, message: Any) -> None:
        body = self._decoded(message, UNREADABLE_REPLY)
        self._updates += read_reply((message.headers or {}).get("ticket"), body)

    def _decoded(self, message: Any, problem: Unreadable) -> object:
        if message.content_type in ACCEPTED:
            with suppress(Exception):  # any decoder's error
                return loads(
                    message.body, message.content_type, message.content_encoding, accept=ACCEPTED
                )
        self._updates.append(problem)
        return None
