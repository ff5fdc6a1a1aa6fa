"""Wake-ups over one redis-py `PubSub` per process, which a thread reads.

The scripts publish to a channel for each queue and job. `Hub.listen` returns once the server has
confirmed the subscription, so no later message is missed. When the connection breaks, every
listener is woken, and again when it is back, so callers check the store for what they missed.

An unanswered PING reveals a half-open connection. A worker needs none: the script that lists the
workers every few seconds publishes to the private channel of its process. A worker listens here for
its queues only if it cannot use RESP3; see lists/watcher.py.
"""

from __future__ import annotations

import contextlib
import math
import os
import threading
import time
from collections import defaultdict
from collections.abc import Iterable
from typing import Any, cast

import msgspec
from redis.client import PubSub

from taskmq.base.deadlines import left, within
from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import TransportError, TransportUnavailable
from taskmq.records import JobRecord
from taskmq.transports._tokens import TokenListener

from . import demotion
from .errors import FAILURES
from .server import Server
from .wire import record_from_reply

__all__ = ["MAX_UNUSED_CHANNELS", "SILENCE", "Hub", "RedisListener", "record_in"]

QUIET = 4.5
"""Seconds without a message before a PING is sent."""
SILENCE = 1.5
"""Seconds that its reply may take. An idle worker has to learn of a job within ten seconds."""
SENTINEL_INTERVAL = 0.5
"""Seconds between two questions to the sentinels while it is quiet."""
SUBSCRIBE_TIMEOUT = 5.0
CLOSE_TIMEOUT = 1.0
MAX_UNUSED_CHANNELS = 32
"""Channels without a listener that stay subscribed until the connection is quiet."""
RECONNECT = (0.05, 0.1, 0.25, 0.5, 1.0)
"""Seconds between attempts to connect; the last one is repeated."""
BROKEN = (*FAILURES, ValueError, AttributeError)
"""redis-py raises the last two when a failed write in another thread has closed the connection."""


class RedisListener(TokenListener):
    """A `taskmq.transport.Listener`, for one waiting thread."""

    def __init__(self, channels: Iterable[str], hub: Hub) -> None:
        super().__init__()
        self.ended: JobRecord | None = None
        """The finished job, if the message that woke this listener carried its record."""
        self.channels = frozenset(channel.encode() for channel in channels)
        self._hub = hub

    def close(self) -> None:
        self._hub.stop(self)


class Hub:
    """The listeners of a store in this process, and the thread that wakes them."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._job_prefix = server.name("job:").encode()
        self._reset()

    def _reset(self) -> None:
        self._pid = os.getpid()
        self._sender = self._server.sender().encode()
        self._private_channel = self._server.name("pulse:").encode() + self._sender
        self._changed = threading.Condition()  # also serializes writes to the connection
        self._listeners: defaultdict[bytes, set[RedisListener]] = defaultdict(set)
        self._requested: set[bytes] = set()
        self._confirmed: set[bytes] = set()
        self._failure: Exception | None = None
        self._pubsub: PubSub | None = None
        self._thread: threading.Thread | None = None
        self._retry_now = threading.Event()
        self._probe_at = 0.0
        self._closed = False

    def listen(self, channels: Iterable[str]) -> RedisListener:
        """A listener that receives every message from now on. Raises `TransportUnavailable`."""
        if self._pid != os.getpid():
            self._reset()  # the thread and the connection are the parent's
        listener = RedisListener(channels, self)
        if not listener.channels:
            return listener
        with self._changed:
            for channel in listener.channels:
                self._listeners[channel].add(listener)
            self._failure = None
            if self._thread is None and not self._closed:
                self._thread = SupervisedThread(self._run, "taskmq-redis")
                self._thread.start()
        try:
            self._request_subscriptions()
            self._await_confirmation(listener)
        except BaseException:
            self._remove(listener)
            raise
        return listener

    def stop(self, listener: RedisListener) -> None:
        """Remove a listener. Its channels are unsubscribed later, in a batch."""
        if self._pid == os.getpid():
            self._remove(listener)
            if self._has_unused(MAX_UNUSED_CHANNELS):
                self._request_subscriptions()

    def close(self) -> None:
        """End the thread. If the server is silent, the thread ends by itself within seconds."""
        if self._pid != os.getpid() or self._closed:
            return
        self._closed = True
        self._retry_now.set()
        if self._thread is None:
            return
        with self._changed, contextlib.suppress(*BROKEN):
            if self._pubsub is not None and not self._server.uses_tls:
                self._pubsub.ping()
        if self._pubsub is not None and self._server.uses_tls:
            self._interrupt_read()
        self._thread.join(CLOSE_TIMEOUT)

    def _remove(self, listener: RedisListener) -> None:
        with self._changed:
            for channel in listener.channels:
                listeners = self._listeners.get(channel, set())
                listeners.discard(listener)
                if not listeners:
                    self._listeners.pop(channel, None)

    def _request_subscriptions(self) -> None:
        """Subscribe from the calling thread. A TLS socket allows one thread at a time, so there the
        reading thread does it."""
        with self._changed:
            if self._pubsub is None:
                self._retry_now.set()
                return
            if not self._server.uses_tls:
                try:
                    self._update_subscriptions(self._pubsub, MAX_UNUSED_CHANNELS)
                except BROKEN as error:
                    self._fail(error)
                return
            has_new = not self._listeners.keys() <= self._requested
            if not has_new and not self._has_unused(MAX_UNUSED_CHANNELS):
                return
        self._interrupt_read()

    def _interrupt_read(self) -> None:
        # If this fails, the thread's own PING wakes it or reports the outage.
        with contextlib.suppress(TransportError), within(SILENCE):
            self._server.call("PUBLISH", self._private_channel, b"")

    def _await_confirmation(self, listener: RedisListener) -> None:
        with self._changed:
            self._changed.wait_for(
                lambda: listener.channels <= self._confirmed or self._failure is not None,
                left(SUBSCRIBE_TIMEOUT),
            )
            if listener.channels <= self._confirmed:
                return
            if self._failure is not None:
                raise self._server.translated(self._failure)
        raise TransportUnavailable(f"{self._server.where} did not confirm a subscription in time")

    def _update_subscriptions(self, pubsub: PubSub, keep_unused: int = 0) -> None:
        """Subscribe to new channels, and leave the unused ones if there are more than
        ``keep_unused``. The caller holds the lock."""
        new = self._listeners.keys() - self._requested
        if new:
            self._requested |= new
            pubsub.subscribe(*new)
        if self._has_unused(keep_unused):
            unused = self._requested - self._listeners.keys()
            self._requested -= unused
            self._confirmed -= unused
            pubsub.unsubscribe(*unused)

    def _has_unused(self, allowed: int) -> bool:
        return len(self._requested) > len(self._listeners) + allowed

    def _fail(self, error: Exception | None) -> None:
        with self._changed:
            self._pubsub, self._failure = None, error
            self._confirmed.clear()
            self._requested.clear()
            self._changed.notify_all()
            listeners = {each for group in self._listeners.values() for each in group}
        for listener in listeners:
            listener.wake()

    def _run(self) -> None:
        failures = 0
        while not self._closed:
            pubsub: PubSub | None = None
            try:
                pubsub = self._server.pubsub(self._private_channel)
                failures = 0
                self._read(pubsub)
            except BROKEN as error:
                self._retry_now.clear()
                self._fail(error)
            finally:
                with self._changed:
                    self._pubsub = None
                if pubsub is not None:
                    pubsub.close()
            if not self._closed:
                self._retry_now.wait(RECONNECT[min(failures, len(RECONNECT) - 1)])
                failures += 1

    def _read(self, pubsub: PubSub) -> None:
        """Dispatch messages until the connection breaks or the hub is closed."""
        with self._changed:
            self._pubsub = pubsub
            self._update_subscriptions(pubsub)
        awaits_pong, connection = False, cast("demotion.FollowsPrimary", pubsub.connection)
        self._probe_at = time.monotonic() + demotion.PROBE_INTERVAL
        while not self._closed and self._pubsub is pubsub:
            message = _next_message(pubsub, connection, SILENCE if awaits_pong else QUIET)
            if message is None and connection.is_outdated:
                self._fail(None)  # a caller of `listen` waits for the next connection
                return
            if message is None and awaits_pong:
                raise TimeoutError("the server stopped responding")
            awaits_pong = message is None
            if message is not None and message["channel"] != self._private_channel:
                self._dispatch(message)
                continue
            with self._changed:
                if self._pubsub is pubsub:
                    self._update_subscriptions(pubsub)
                    if awaits_pong:
                        pubsub.ping()

    def _dispatch(self, message: dict[str, Any]) -> None:
        channel, ended = message["channel"], None
        if message["type"] == "subscribe":
            with self._changed:
                # Wake first: `listen` must not return before the signal that its caller clears.
                self._wake(channel, None)
                if channel in self._requested:
                    self._confirmed.add(channel)
                self._changed.notify_all()
        elif message["type"] == "message" and not self._is_own(channel, message["data"]):
            if message["data"] and channel.startswith(self._job_prefix):
                ended = record_in(channel.removeprefix(self._job_prefix).decode(), message["data"])
            self._wake(channel, ended)
        elif message["type"] == "pong":
            self._probe()

    def _probe(self) -> None:
        """A replica may be why it is quiet. A subscriber cannot ask, so another connection does."""
        if self._listeners and not self._closed and time.monotonic() >= self._probe_at:
            self._probe_at = time.monotonic() + demotion.PROBE_INTERVAL
            with contextlib.suppress(TransportError), within(SILENCE):
                self._server.require_writable()

    def _wake(self, channel: bytes, ended: JobRecord | None) -> None:
        for listener in tuple(self._listeners.get(channel, ())):  # other threads change the set
            listener.ended = ended
            listener.wake()

    def _is_own(self, channel: bytes, data: bytes) -> bool:
        """Whether the message announces a reservation by the channel's only listener here."""
        return data == self._sender and len(self._listeners.get(channel, ())) == 1


def _next_message(
    pubsub: PubSub, connection: demotion.FollowsPrimary, timeout: float
) -> dict[str, Any] | None:
    """``None`` after ``timeout``, or when the connection is outdated."""
    slices = 1 if connection.sentinels is None else math.ceil(timeout / SENTINEL_INTERVAL)
    for _ in range(slices):
        if connection.is_outdated:
            break
        if message := pubsub.get_message(timeout=timeout / slices):
            return dict(message)
    return None


def record_in(job_id: str, data: bytes) -> JobRecord | None:
    """The finished job, if a message on its channel has it."""
    try:
        return record_from_reply(job_id, data)
    except (msgspec.DecodeError, ValueError):  # a foreign message: the caller reads the store
        return None
