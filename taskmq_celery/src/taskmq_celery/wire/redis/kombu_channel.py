"""The work that a worker leaves to kombu on Redis, in a thread with its own connection.

It declares the queues and their bindings, restores what dead Celery workers left in ``unacked``,
and subscribes to fanout queues, whose messages kombu publishes without storing them.
"""

from __future__ import annotations

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from kombu.utils.json import dumps
from kombu.utils.uuid import uuid
from redis import ConnectionError as RedisConnectionError
from redis import ResponseError

from taskmq.transports.redis.inbound import Lists
from taskmq_celery.wire.mode import broker_kind

from .claims import OWNERS, recover
from .pipelines import Pipelines
from .settings import connection_options

__all__ = ["KombuChannel"]

logger = logging.getLogger("celery.worker.consumer.consumer")

RESTORE_INTERVAL = 5.0
RESTORED_AT_ONCE = 1000
TICK = 1.0
START_TIMEOUT = 10.0
PRIVATE_LIST_TTL = 86_400


def _client_id(client: Any) -> Any:
    with contextlib.suppress(ResponseError):  # the server may forbid the command
        with contextlib.suppress(RedisConnectionError):
            return client.client_id()
        return client.client_id()  # on a new connection
    return None


def _log_reconnect(connection: Any, probe: Any, known_id: Any) -> Any:
    """Redis clients reconnect silently: a new client id reveals it. Returns the current id."""
    client_id = _client_id(probe)
    if client_id != known_id:
        logger.warning("consumer: Connection to broker lost: Redis closed it")
        logger.info("Connected to %s", connection.as_uri())
    return client_id


class KombuChannel:
    """Runs from construction until `close`, and reconnects by itself."""

    def __init__(
        self,
        app: Any,
        lists: Lists,
        names: Sequence[str],
        push_temporary: Callable[[str, str, float], None],
    ) -> None:
        self._app, self._lists, self._push_temporary = app, lists, push_temporary
        self._queues = [app.amqp.queues[name] for name in names]
        self._fanout = [queue for queue in self._queues if queue.exchange.type == "fanout"]
        for queue in self._fanout:  # each worker runs its own copy of a fanout message
            if not queue.name.startswith("bcast."):  # such a name is this worker's alone
                private = f"{lists.prefix}{queue.name}.{uuid()}"
                lists.keys.setdefault(queue.name, private)
        self._tried, self._closed = threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="taskmq-kombu", daemon=True)
        self._thread.start()
        self._tried.wait(START_TIMEOUT)  # bindings exist before the worker reports ready

    def close(self) -> None:
        self._closed.set()
        self._thread.join(2 * TICK)

    def _run(self) -> None:
        self._failing = False
        while not self._closed.is_set():
            try:
                with self._app.connection_for_read() as connection:
                    connection.ensure_connection(max_retries=len(connection.alt), interval_start=0)
                    self._serve(connection)
            except Exception as error:  # kombu passes on its driver's errors
                if not self._failing and not self._closed.is_set():
                    logger.warning("Cannot declare the queues on Redis, retrying: %r", error)
                self._failing = True
                self._tried.set()
                self._closed.wait(TICK)

    def _serve(self, connection: Any) -> None:
        channel, restore_at = connection.default_channel, 0.0
        for queue in self._queues:
            queue(channel).declare()
        for queue in self._fanout:
            on_message = partial(self._keep, queue.name)
            connection.Consumer([queue], channel, no_ack=True, on_message=on_message).consume()
        if self._fanout:
            self._drain(connection, 0.01)  # subscribes
        probe = channel.client.client()  # keeps one connection
        client_id = _client_id(probe)
        self._failing = False
        self._tried.set()
        while not self._closed.is_set():
            if time.monotonic() >= restore_at:
                client_id = _log_reconnect(connection, probe, client_id)
                self._restore_unacked(channel)
                if broker_kind(self._app.conf) == "redis":  # without Lua, the driver does it
                    self._recover_claims(connection, channel)
                self._restore_bindings(channel)
                restore_at = time.monotonic() + RESTORE_INTERVAL
            if self._fanout:
                self._drain(connection, TICK)
            else:
                self._closed.wait(RESTORE_INTERVAL)
        _log_reconnect(connection, probe, client_id)  # the next channel cannot know of it

    def _restore_unacked(self, channel: Any) -> None:
        """kombu's own sweep takes a lock that needs Lua. Each restore is a transaction anyway."""
        if not channel.ack_emulation:
            return
        index = self._lists.prefix + channel.unacked_index_key
        oldest = time.time() - channel.visibility_timeout
        for tag in channel.client.zrangebyscore(index, 0, oldest, 0, RESTORED_AT_ONCE)[::-1]:
            channel.qos.restore_by_tag(tag)

    def _recover_claims(self, connection: Any, channel: Any) -> None:
        """The messages of dead workers that ran without Lua, even if no such worker is left."""
        with contextlib.suppress(ResponseError):  # an ACL may hide the key
            if channel.client.scard(self._lists.prefix + OWNERS):
                options = connection_options(self._app, connection)
                with contextlib.closing(Pipelines(options)) as redis:
                    recover(redis, self._lists.prefix)

    def _restore_bindings(self, channel: Any) -> None:
        """A server that was flushed or restarted has lost them, and would drop routed messages."""
        for queue in self._queues:
            if not any(queue.name == row[-1] for row in channel.get_table(queue.exchange.name)):
                channel.state.queue_bindings_delete(queue.name)
                queue(channel).declare()

    def _drain(self, connection: Any, seconds: float) -> None:
        with contextlib.suppress(TimeoutError):
            connection.drain_events(timeout=seconds)

    def _keep(self, queue: str, message: Any) -> None:
        key = next(iter(self._lists.of(queue).values()))
        self._push_temporary(key, dumps(message.serializable()), PRIVATE_LIST_TTL)
