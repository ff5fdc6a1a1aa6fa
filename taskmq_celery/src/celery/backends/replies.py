"""Receive ``rpc://`` replies from one reply queue, and keep the latest for each task."""

from __future__ import annotations

import os
import threading
import time
import weakref
from collections import OrderedDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from kombu.messaging import Consumer

from celery import states
from celery._bridge.publishing.message_publishing import as_operational_error
from celery._bridge.results.retries import limited_pause
from celery.utils.log import get_logger

__all__ = ("Inbox", "inbox_for")

logger = get_logger("celery.backends.rpc")

Reply = dict[str, Any]

MAX_UNREAD, MAX_READ = 100_000, 1_000
"""Replies kept in memory; the oldest are dropped first."""
NO_WAIT = 0.001
PUSH_DRIVERS = ("amqp", "redis")
"""kombu drivers whose consumer can be sent a message between two ``drain_events`` calls."""
STALL_TIMEOUT = 2.0
"""Seconds without a delivery from a non-empty queue, after which it is read directly."""

_inboxes: weakref.WeakValueDictionary[tuple[int, str], Inbox] = weakref.WeakValueDictionary()


def inbox_for(backend: Any) -> Inbox:
    """The inbox of a backend's queue. A second consumer of that queue would steal replies."""
    queue = backend.binding
    return _inboxes.setdefault((os.getpid(), queue.name), Inbox(backend, queue))


class Inbox:
    """Thread-safe. It connects on first use, and reconnects after an error."""

    def __init__(self, backend: Any, queue: Any) -> None:
        self._app, self._accept, self._queue = backend.app, backend.accept, queue
        self._retry_policy = backend.retry_policy
        self._unread: OrderedDict[str, Reply] = OrderedDict()
        self._read: OrderedDict[str, Reply] = OrderedDict()
        self._listeners: list[Callable[[Reply], Any]] = []
        self._socket_lock, self._replies_lock = threading.Lock(), threading.Lock()
        self._connection: Any = None
        self._consumer: Any = None
        self._disconnect: Callable[[], Any] = lambda: None

    def latest(self, task_id: str) -> Reply | None:
        """The last reply received for a task."""
        with self._replies_lock:
            if task_id in self._unread:
                _put(self._read, self._unread.pop(task_id), MAX_READ)
            return self._read.get(task_id)

    def forget(self, task_id: str) -> None:
        with self._replies_lock:
            self._unread.pop(task_id, None)
            self._read.pop(task_id, None)

    @contextmanager
    def listening(self, listener: Callable[[Reply], Any]) -> Iterator[None]:
        """Pass each reply that arrives during the block to ``listener``."""
        self._listeners.append(listener)
        try:
            yield
        finally:
            self._listeners.remove(listener)

    def fetch(self) -> None:
        """Take the replies that are in the queue now."""
        self._use_connection(self._fetch, 0)

    def wait(self, timeout: float) -> None:
        """Block until a reply arrives, for at most ``timeout`` seconds."""
        self._use_connection(lambda: self._wait(timeout), timeout)

    def close(self) -> None:
        self._disconnect()
        self._connection = self._consumer = None

    def _use_connection(self, action: Callable[[], None], timeout: float) -> None:
        if not self._socket_lock.acquire(timeout=timeout):
            return  # another thread is receiving
        try:
            connection = self._connection or self._app.connection_for_read()
            try:
                if self._connection is None:
                    self._open(connection)
                action()
            except connection.connection_errors + connection.channel_errors as error:
                logger.warning("Lost the connection to the reply queue, reconnecting: %r", error)
                self.close()
                with as_operational_error(connection):
                    self._open(self._app.connection_for_read())
        finally:
            self._socket_lock.release()

    def _open(self, connection: Any) -> None:
        self._disconnect = weakref.finalize(self, _release, connection, os.getpid())
        connection.ensure_connection(errback=_before_retry, **self._retry_policy)
        self._queue(connection.default_channel).declare()
        self._connection = connection

    def _fetch(self) -> None:
        queue = self._queue(self._connection.default_channel)
        is_pushed = self._consumer and self._connection.transport.driver_type in PUSH_DRIVERS
        if is_pushed and self._catch_up(queue):
            return
        while (message := queue.get(no_ack=True, accept=self._accept)) is not None:
            self._keep(message)

    def _catch_up(self, queue: Any) -> bool:
        """Let the consumer empty the queue: a ``get`` would overtake replies on their way to it.
        Returns ``False`` if the consumer has stalled."""
        deadline = time.monotonic() + STALL_TIMEOUT
        # Ask twice, because the broker may report an empty queue before it sends the last reply.
        while queue.queue_declare().message_count or queue.queue_declare().message_count:
            if self._drain():
                deadline = time.monotonic() + STALL_TIMEOUT
            elif time.monotonic() > deadline:
                return False
        self._drain()
        return True

    def _drain(self) -> bool:
        """Read the replies that have arrived. Returns whether there were any."""
        received = False
        with suppress(TimeoutError):
            while True:
                self._connection.drain_events(timeout=NO_WAIT)
                received = True
        return received

    def _wait(self, timeout: float) -> None:
        if self._consumer is None:
            inbox = weakref.proxy(self)  # the connection must not keep the inbox alive
            self._consumer = Consumer(
                self._connection.default_channel,
                [self._queue],
                no_ack=True,
                accept=self._accept,
                on_message=lambda message: inbox._keep(message),
            )
            self._consumer.consume()
        with suppress(TimeoutError):
            self._connection.drain_events(timeout=max(timeout, NO_WAIT))

    def _keep(self, message: Any) -> None:
        reply = {"task_id": message.properties.get("correlation_id"), **message.decode()}
        task_id = reply["task_id"]
        with self._replies_lock:
            known = self._unread.get(task_id) or self._read.get(task_id)
            is_over = known is not None and known["status"] in states.READY_STATES
            if is_over and reply["status"] not in states.READY_STATES:
                return  # from a redelivery, or a RETRY that the next attempt overtook
            _put(self._unread, reply, MAX_UNREAD)
        for listener in list(self._listeners):
            listener(reply)


def _before_retry(error: Exception, pause: float) -> None:
    limited_pause(pause, error)  # raises once the caller's timeout has passed
    logger.warning("Cannot reach the reply queue, retrying: %r", error)


def _put(replies: OrderedDict[str, Reply], reply: Reply, limit: int) -> None:
    replies[reply["task_id"]] = reply
    if len(replies) > limit:
        replies.popitem(last=False)


def _release(connection: Any, pid: int) -> None:
    if pid == os.getpid():  # a forked child must leave the parent's socket open
        with suppress(*connection.connection_errors, *connection.channel_errors):
            connection.release()
