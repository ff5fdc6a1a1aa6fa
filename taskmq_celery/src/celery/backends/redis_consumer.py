"""Receive task results from Redis by pub/sub.

A worker stores each result under the task's key, and publishes it on a channel of the same name. A
waiting caller subscribes to that channel. It also reads the key, because the task may have ended
before the subscription began, or while the connection was down.

All threads share one pub/sub connection, under a lock. The garbage collector unsubscribes from a
result at any moment, even inside another use of that connection. Unsubscribes are therefore queued,
and sent when the connection is free.
"""

from __future__ import annotations

import selectors
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from celery import states
from celery.result.polling import SHORT_TIMEOUT
from celery.utils.log import get_logger
from taskmq_celery.redis_private import socket_of

from .asynchronous import BaseResultConsumer
from .redis_pool import borrowed, connection_from

__all__ = ("PROBE_ID", "ResultConsumer")

logger = get_logger("celery.backends.redis")

READ_TIMEOUT = 0.5
"""Seconds for a read that must not delay the caller's timeout."""
NEW_TASK_TTL = 0.05
"""A wait that begins within this many seconds of `expect_new` skips its first read of the key."""
PROBE_ID = "taskmq-probe"
"""An id that no task has, for reads that only test the server."""
NO_TASK = "", 0.0


class ResultConsumer(BaseResultConsumer):
    """The subscriptions of one result backend."""

    _pubsub: Any = None
    _is_broken = False
    """Whether the subscriptions were lost with their connection."""
    _new_task = NO_TASK
    """The id from `expect_new`, and the monotonic time at which `NEW_TASK_TTL` ends for it."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._connection_errors = self.backend.connection_errors
        self._ensure = self.backend.ensure
        self._get_key_for_task = self.backend.get_key_for_task
        self.subscribed_to: set[Any] = set()
        self._pubsub_lock = threading.RLock()
        self._lock_depth = 0  # the nesting depth of _locked()
        self._pending_unsubscribe: set[Any] = set()

    def on_after_fork(self) -> None:
        self._pubsub_lock, self._lock_depth = threading.RLock(), 0
        try:
            self.backend.client.connection_pool.reset()
            if self._pubsub is not None:
                self._pubsub.close()
        except KeyError as error:
            logger.warning("Cannot drop the connection of the parent process: %r", error)
        super().on_after_fork()

    @contextmanager
    def _locked(self) -> Iterator[None]:
        """Lock the connection. Pending unsubscribes are sent when the outermost block exits."""
        with self._pubsub_lock:
            self._lock_depth += 1
            try:
                yield
            except BaseException:
                self._send_unsubscribes(quietly=True)
                raise
            else:
                self._send_unsubscribes()
            finally:
                self._lock_depth -= 1

    def _send_unsubscribes(self, *, quietly: bool = False) -> None:
        """Send the pending unsubscribes, including any added meanwhile."""
        try:
            while self._lock_depth == 1 and self._pending_unsubscribe and self._pubsub is not None:
                keys, self._pending_unsubscribe = self._pending_unsubscribe, set()
                try:
                    self._pubsub.unsubscribe(*keys)
                except self._connection_errors:
                    with suppress(*self._connection_errors):  # then the next wait reconnects
                        self._reconnect_pubsub()
        except Exception:
            if not quietly:
                raise
            logger.exception("Failed to unsubscribe pending results")

    def start(self, initial_task_id: str, **kwargs: Any) -> None:
        with self._locked():
            self._pubsub = self.backend.client.pubsub(ignore_subscribe_messages=True)
            self._subscribe(self._get_key_for_task(initial_task_id))

    def stop(self) -> None:
        self._is_broken = False
        if self._pubsub is not None:
            self._pubsub.close()
            self._pubsub = None

    def _reconnect(self) -> None:
        """Subscribe again, by the backend's retry policy and within the caller's timeout."""
        self._ensure(self._reconnect_pubsub, ())

    def _reconnect_pubsub(self) -> None:
        """Replace the connection: read the results stored meanwhile, and subscribe again."""
        with self._locked():
            self._pubsub, self._is_broken = None, True
            self.backend.client.connection_pool.reset()
            if self.subscribed_to:
                for payload in filter(None, self.backend.client.mget(list(self.subscribed_to))):
                    self.on_state_change(self._decode_result(payload), None)
            self._pending_unsubscribe = set()  # a new connection has no subscriptions
            pubsub = self.backend.client.pubsub(ignore_subscribe_messages=True)
            if self.subscribed_to:
                pubsub.subscribe(*self.subscribed_to)
            else:
                pubsub.connection = connection_from(pubsub.connection_pool)
                pubsub.connection.register_connect_callback(pubsub.on_connect)
            self._pubsub, self._is_broken = pubsub, False

    def _reconnect_if_needed(self) -> None:
        """Reconnect if an earlier wait ended during an outage, or the server has been demoted."""
        if self.backend._is_outdated(getattr(self._pubsub, "connection", None)):
            self._is_broken = True
        if self._is_broken:
            self._reconnect_once()

    def _reconnect_once(self) -> None:
        """Several threads may find the connection broken. The first to get the lock replaces it."""
        with self._locked():
            if self._is_broken and self._lock_depth == 1:  # not from a callback of the reconnect
                self._reconnect_or_raise()

    def read_missed(self) -> bool:
        """Deliver results that were published just before their subscription took effect.

        Returns False if the server does not reply in time.
        """
        keys, pool = list(self.subscribed_to), self.backend.client.connection_pool
        if not keys or self._is_broken:
            return True
        try:
            payloads = _read_with_timeout(pool, keys)
        except self._connection_errors:  # the subscription detects outages itself
            return True
        for meta in map(self._decode_result, filter(None, payloads or ())):
            if meta["status"] in states.READY_STATES:
                self.on_state_change(meta, None)
        return payloads is not None

    def check_server(self) -> bool:
        """Detect a failover: with a read, a connection tests whether its server is the primary.

        Returns False if the server does not reply in time.
        """
        pool, key = self.backend.client.connection_pool, self._get_key_for_task(PROBE_ID)
        with suppress(*self._connection_errors):  # the subscription detects outages itself
            return self._is_broken or _read_with_timeout(pool, [key]) is not None
        return True

    def _decode_result(self, payload: Any) -> dict[str, Any]:
        meta: dict[str, Any] = self.backend.decode_result(payload)
        return meta

    def on_state_change(self, meta: dict[str, Any], message: Any) -> None:
        super().on_state_change(meta, message)
        if meta["status"] in states.READY_STATES:
            self.cancel_for(meta["task_id"])

    def expect_new(self, task_id: str) -> None:
        """Note that a subscribed task is about to be sent, so it has no stored result yet."""
        if self._get_key_for_task(task_id) in self.subscribed_to:
            self._new_task = task_id, time.monotonic() + NEW_TASK_TTL

    def on_wait_for_pending(self, result: Any, timeout: float | None = None, **kwargs: Any) -> None:
        """Read the results that finished before they were subscribed to."""
        new_id, until = self._new_task
        if time.monotonic() < until and new_id == getattr(result, "id", None):
            self._new_task = NO_TASK
            if timeout is None or timeout >= SHORT_TIMEOUT:
                return  # the subscription or `read_missed` delivers its result
        metas = list(result._iter_meta(**kwargs))
        if self.on_message is not None:
            metas = self._deliver_published(metas)
        for meta in metas:
            if meta is not None:
                self.on_state_change(meta, None)
                if meta.get("status") in (states.SUCCESS, states.FAILURE):
                    self.backend._pending_messages.take(meta.get("task_id"), None)

    def _deliver_published(self, stored: list[Any]) -> list[Any]:
        """Deliver the updates that have already arrived, and return the ``stored`` records that
        are not among them. That way ``on_message`` sees each state once, and in order."""
        delivered, on_message = set(), self.on_message

        def record(meta: dict[str, Any]) -> None:
            delivered.add((meta["task_id"], meta["status"]))
            if on_message is not None:
                on_message(meta)

        self.on_message = record
        while self._has_message(self._pubsub):
            self.drain_events(0)
        self.on_message = on_message
        known = [meta for meta in stored if meta and meta["status"] != states.PENDING]
        return [meta for meta in known if (meta["task_id"], meta["status"]) not in delivered]

    def drain_events(self, timeout: float | None = None) -> None:
        """Wait for one message and deliver it. Other threads can subscribe during the wait."""
        self._reconnect_if_needed()
        if self._pubsub is None:
            if timeout:
                time.sleep(timeout)
            return
        pubsub = self._pubsub
        wait = 0.0 if self._has_message(pubsub) or _wait_for_socket(pubsub, timeout) else timeout
        with self._locked(), self.reconnect_on_error():
            message = pubsub.get_message(timeout=wait) if pubsub is self._pubsub else None
            if message is None and pubsub is self._pubsub and self._has_message(pubsub):
                message = self._finish_message(pubsub)
            if message and message["type"] == "message":
                self.on_state_change(self._decode_result(message["data"]), message)

    def _finish_message(self, pubsub: Any) -> Any:
        """Read a message that has begun to arrive, or drop the connection if it goes silent.

        redis-py can keep half a message without an error, and reports it as readable forever.
        """
        began = time.monotonic()
        message = pubsub.get_message(timeout=READ_TIMEOUT)
        if message is None and time.monotonic() - began >= READ_TIMEOUT:
            pubsub.connection.disconnect()
            self._is_broken = True
        return message

    def _has_message(self, pubsub: Any) -> bool:
        """Whether a message has arrived. It may be in redis-py's buffer, and not in the socket."""
        if _socket_of(pubsub) is None:
            return False
        with self._locked(), self.reconnect_on_error():
            return bool(pubsub.connection.can_read(0))
        return True

    def consume_from(self, task_id: str) -> None:
        self._reconnect_if_needed()
        if self._pubsub is None:
            self.start(task_id)
            return
        with self._locked():
            self._subscribe(self._get_key_for_task(task_id))

    def _subscribe(self, key: Any) -> None:
        self._pending_unsubscribe.discard(key)
        if key in self.subscribed_to:
            return
        self.subscribed_to.add(key)
        with self.reconnect_on_error():
            self._pubsub.subscribe(key)

    def cancel_for(self, task_id: str) -> None:
        """Unsubscribe without waiting for the lock, because a finalizer may be the caller."""
        if not self.subscribed_to:
            return
        if task_id == self._new_task[0]:
            self._new_task = NO_TASK
        key = self._get_key_for_task(task_id)
        if key not in self.subscribed_to:
            return
        self.subscribed_to.discard(key)
        self._pending_unsubscribe.add(key)
        if not self._pubsub_lock.acquire(blocking=False):
            return  # the lock holder sends it before releasing the lock
        try:
            if not self._lock_depth:
                with self._locked():
                    pass  # leaving the block sends it
        finally:
            self._pubsub_lock.release()


def _read_with_timeout(pool: Any, keys: list[Any]) -> list[Any] | None:
    """Read keys; ``None`` if the server does not reply within `READ_TIMEOUT`."""
    with borrowed(pool) as connection:
        connection.send_command("MGET", *keys, check_health=False)
        if connection.can_read(READ_TIMEOUT):
            return list(connection.read_response())
        connection.disconnect()
    return None


def _socket_of(pubsub: Any) -> socket.socket | None:
    found = socket_of(getattr(pubsub, "connection", None))
    return found if isinstance(found, socket.socket) else None


def _wait_for_socket(pubsub: Any, timeout: float | None) -> bool:
    """Wait, without the lock, until the socket is readable. Returns False if there is no socket to
    wait on."""
    sock = _socket_of(pubsub)
    if sock is None or sock.fileno() < 0:
        return False
    with selectors.DefaultSelector() as selector:
        selector.register(sock, selectors.EVENT_READ)
        selector.select(timeout)
    return True
