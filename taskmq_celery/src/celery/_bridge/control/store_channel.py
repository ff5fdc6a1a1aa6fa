"""A kombu transport over the job store, for remote control and events where kombu has none.

Bindings and messages are documents. A consumer renews its bindings; a publisher that finds an
expired one deletes it with its messages. A message is delivered at most once. Task messages
become jobs.
"""

from __future__ import annotations

import time
from collections import defaultdict, deque
from contextlib import suppress
from queue import Empty
from typing import Any

from kombu.exceptions import OperationalError
from kombu.transport import virtual
from kombu.utils.json import dumps, loads

from celery._bridge.engine import engine_for
from celery._bridge.publishing.stored_messages import store_message
from celery._bridge.results.custom_states import change, remove
from taskmq.errors import TransportError
from taskmq.jobs.documents import Document
from taskmq.jobs.ids import new_id
from taskmq.transport import Listener
from taskmq_celery import kombu_private
from taskmq_celery.configuration.broker_urls import CONNECTED_APPS
from taskmq_celery.wire.messages import BrokerMessage

__all__ = ["Transport"]

BINDING_TTL, RENEW_EVERY = 600.0, 60.0
BINDINGS, QUEUE = "kombu.exchange.{}".format, "kombu.queue.{}".format


class Channel(virtual.Channel):
    supports_fanout = True

    def __init__(self, connection: Any, **options: Any) -> None:
        super().__init__(connection, **options)
        self._app = connection.app
        self._fetched: defaultdict[str, deque[Document]] = defaultdict(deque)
        self._temporary: set[str] = set()
        self._bindings: set[tuple[Any, ...]] = set()
        self._renew_at = time.monotonic() + RENEW_EVERY

    @property
    def _store(self) -> Any:
        return engine_for(self._app).transport

    def _new_queue(self, queue: str, auto_delete: bool = False, **options: Any) -> None:
        if auto_delete or options.get("exclusive"):
            self._temporary.add(queue)

    def _queue_bind(self, exchange: str, routing_key: str, pattern: Any, queue: str) -> None:
        self._bindings.add((exchange, routing_key, pattern, queue))
        kind, name = BINDINGS(exchange), dumps([routing_key, pattern, queue])
        expires = time.time() + BINDING_TTL if queue in self._temporary else "inf"
        old = self._store.documents(kind, [name])
        self._store.write([change(kind, name, str(expires).encode(), *old)])

    def get_table(self, exchange: str) -> list[Any]:
        bindings = self._store.documents(BINDINGS(exchange))
        expired = remove(
            self._store, [document for document in bindings if float(document.data) < time.time()]
        )
        for binding in expired:
            self._purge(loads(binding.name)[-1])
        return [tuple(loads(document.name)) for document in bindings if document not in expired]

    def _put(self, queue: str, message: Any, **options: Any) -> None:
        if {"task", "id"} <= message["headers"].keys():
            store_message(self._app, BrokerMessage.from_kombu(self.Message(message, self)), queue)
        else:
            self._store.write([change(QUEUE(queue), new_id(), dumps(message).encode())])

    def _put_fanout(self, exchange: str, message: Any, routing_key: str, **options: Any) -> None:
        for queue in {binding[-1] for binding in self.get_table(exchange)}:
            self._put(queue, message)

    def _get(self, queue: str, timeout: float | None = None) -> Any:
        if time.monotonic() >= self._renew_at:
            self._renew_at = time.monotonic() + RENEW_EVERY
            for binding in list(self._bindings):
                self._queue_bind(*binding)
        fetched = self._fetched[queue]
        fetched.extend(() if fetched else self._store.documents(QUEUE(queue)))
        while fetched:
            for document in remove(self._store, [fetched.popleft()]):
                return loads(document.data)
        raise Empty

    def _size(self, queue: str) -> int:
        return len(self._store.documents(QUEUE(queue)))

    def _purge(self, queue: str) -> int:
        return len(remove(self._store, self._store.documents(QUEUE(queue))))

    def _delete(self, queue: str, *args: Any, **options: Any) -> None:
        exchange, *binding = args
        self._bindings.discard(args)
        remove(self._store, self._store.documents(BINDINGS(exchange), [dumps(binding)]))
        self._purge(queue)

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = kombu_private.queue_of_consumer(self, consumer_tag)
        super().basic_cancel(consumer_tag)
        if queue in self._temporary:
            with suppress(TransportError):  # it expires
                self.queue_delete(queue)


class Transport(virtual.Transport):
    Channel = Channel
    can_parse_url = True
    driver_type = driver_name = "taskmq"
    cycle: Any
    connection_errors: Any = (
        *virtual.Transport.connection_errors,
        TransportError,
        OperationalError,
    )

    def __init__(self, client: Any, **options: Any) -> None:
        kombu_private.require_channel_hooks(virtual.Channel)
        super().__init__(client, **options)
        self.app = CONNECTED_APPS[client.transport_options["app_id"]]
        self._listener: tuple[Any, Listener] | None = None

    def drain_events(self, connection: Any, timeout: float | None = None, **_: Any) -> None:
        deadline = time.monotonic() + (float("inf") if timeout is None else timeout)
        while True:
            listener = self._listen()
            listener.clear()
            with suppress(Empty):
                self.cycle.get(kombu_private.deliver_callback(self))
                return
            left = deadline - time.monotonic()
            if left <= 0:
                raise TimeoutError
            listener.wait(min(left, RENEW_EVERY))

    def _listen(self) -> Listener:
        kinds = sorted(map(QUEUE, kombu_private.consumed_queues(self)))
        store = engine_for(self.app).transport
        wanted = store, kinds
        if self._listener is None or self._listener[0] != wanted:
            self._stop_listening()
            self._listener = wanted, store.listen(kinds=kinds)
        return self._listener[1]

    def _stop_listening(self) -> None:
        if self._listener is not None:
            self._listener[1].close()
            self._listener = None

    def close_connection(self, connection: Any) -> None:
        self._stop_listening()
        super().close_connection(connection)
