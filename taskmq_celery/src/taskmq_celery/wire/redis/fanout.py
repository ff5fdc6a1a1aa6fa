"""Subscribe to a worker's fanout queues, whose messages kombu publishes without storing them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from kombu.utils.json import dumps
from kombu.utils.uuid import uuid

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.transports.redis.lists.keys import Lists
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.kombu_sockets import SubscriptionCheck, socket_options

__all__ = ["FanoutReader"]

logger = logging.getLogger("celery.worker.consumer.consumer")

TICK = 1.0
START_TIMEOUT = 10.0
PRIVATE_LIST_TTL = 86_400


class FanoutReader:
    """Copies each message to a list of this worker's own, until `close`.

    It has a thread and a connection only if one of the queues is a fanout queue.
    """

    def __init__(
        self,
        app: CeleryApp,
        lists: Lists,
        names: Sequence[str],
        push_temporary: Callable[[str, str, float], None],
    ) -> None:
        self._app, self._lists, self._push_temporary = app, lists, push_temporary
        queues = (app.amqp.queues[name] for name in names)
        self._queues = [queue for queue in queues if queue.exchange.type == "fanout"]
        for queue in self._queues:
            if not queue.name.startswith("bcast."):  # such a name is this worker's alone
                lists.keys.setdefault(queue.name, f"{lists.prefix}{queue.name}.{uuid()}")
        self._tried, self._closed = threading.Event(), threading.Event()
        self._is_failing = False
        self._thread = SupervisedThread(self._run, "taskmq-fanout")
        if self._queues:
            self._thread.start()
            self._tried.wait(START_TIMEOUT)  # subscribed before the worker reports ready

    def close(self) -> None:
        self._closed.set()
        if self._queues:
            self._thread.join(2 * TICK)

    def _run(self) -> None:
        options = {**socket_options(self._app.conf), "health_check_interval": 0}
        while not self._closed.is_set():
            try:
                with self._app.connection_for_read(transport_options=options) as connection:
                    connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
                    self._serve(connection)
            except Exception as error:  # kombu passes on its driver's errors
                if not self._is_failing and not self._closed.is_set():
                    logger.warning("Cannot receive fanout messages, retrying: %r", error)
                self._is_failing = True
                self._tried.set()
                self._closed.wait(TICK)

    def _serve(self, connection: Any) -> None:
        channel = connection.default_channel
        for queue in self._queues:
            on_message = partial(self._keep, queue.name)
            connection.Consumer([queue], channel, no_ack=True, on_message=on_message).consume()
        source = SubscriptionCheck(self._app.conf, connection, channel)
        while not self._closed.is_set():
            with suppress(TimeoutError):
                source.drain_events(TICK)  # the first call subscribes, and reads the confirmation
            self._is_failing = False
            self._tried.set()

    def _keep(self, queue: str, message: Any) -> None:
        key = next(iter(self._lists.of(queue).values()))
        self._push_temporary(key, dumps(message.serializable()), PRIVATE_LIST_TTL)
