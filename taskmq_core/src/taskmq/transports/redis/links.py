"""Send commands to a Redis server over redis-py's connection pools."""

from __future__ import annotations

import contextlib
import os
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol, TypeVar

import redis
from redis.client import PubSub
from redis.exceptions import ResponseError

from taskmq.base.deadlines import within

from .connections import DeadlineConnection, checkout, new_pool
from .options import Options
from .replication import ReplicaWait
from .sentinels import sentinels_of

__all__ = [
    "UNREACHABLE",
    "Commands",
    "ContextLink",
    "Link",
    "RoutingLink",
    "ServerLink",
    "StaleConnectionError",
]

T = TypeVar("T")

PUBSUB_PROTOCOL = 2
"""In RESP2, messages arrive as ordinary replies in every redis-py version."""
UNREACHABLE = (redis.ConnectionError, redis.TimeoutError, OSError)
MAX_TRUSTED_IDLE = 1.0
"""Seconds of idleness after which `Link.verify` tests a connection."""
REPEATABLE = frozenset(
    {"EXISTS", "GET", "HGET", "HGETALL", "HMGET", "INFO", "LLEN", "LRANGE", "PING", "SCAN"}
    | {"SMEMBERS", "TIME", "XINFO", "XLEN", "XPENDING", "XRANGE", "XREVRANGE"}
    | {"HSET", "PUBLISH", "SET", "ZADD"}
)
"""Commands that, as they are used here, do no harm if they run twice."""


class StaleConnectionError(redis.ConnectionError):
    """An idle connection broke on its first use, as after a load balancer's idle timeout.

    The command may have run. The next call opens a new connection.
    """


class Commands(Protocol):
    """Sends commands. Raises what the driver raises. Safe to use from several threads."""

    def call(self, *command: bytes | str, wait: ReplicaWait | None = None) -> Any:
        """Send one command and return its reply. Only a `REPEATABLE` one can ever run twice.

        With ``wait``, it returns when the replicas have confirmed the command.
        """

    def verify(self) -> None:
        """Replace connections that were cut while idle, before a write that cannot be repeated."""

    def session(self, action: Callable[[DeadlineConnection], T]) -> T:
        """Lend one connection to ``action``. It is closed if ``action`` raises."""


class Link(Commands, Protocol):
    """`Commands`, and subscriptions on the same server."""

    def subscriber(self, protocol: int) -> DeadlineConnection:
        """An open connection in this version of RESP, which the caller disconnects."""

    def pubsub(self, channel: bytes) -> PubSub:
        """A `PubSub` that has requested ``channel``, which the caller closes."""

    def live_server(self) -> Options | None:
        """The server that has just replied, unless sentinels name it. It does no I/O."""

    def close(self) -> None:
        """Close the idle connections. The next call looks for the server again."""


class ServerLink:
    """One server, or the master that sentinels name. Connects when it is first used.

    Connections stay checked out between calls, because the pool's bookkeeping is a large part of a
    publish (docs/reference/redis.md has the figure). The pool opens and replaces them.
    """

    def __init__(self, options: Options, *, is_consumer: bool = False) -> None:
        self._options, self._is_consumer = options, is_consumer
        self._open_pool()

    def _open_pool(self) -> None:
        self._pool = new_pool(self._options, self._options.protocol, is_consumer=self._is_consumer)
        self._idle: deque[DeadlineConnection] = deque()
        self._pid = os.getpid()

    def call(self, *command: bytes | str, wait: ReplicaWait | None = None) -> Any:
        if self._pid != os.getpid():
            self._open_pool()  # a thread of the parent may have held the old pool's lock
        connection = self._take_idle()
        if connection is not None:
            try:
                return self._request(connection, command, wait)
            except redis.ConnectionError as error:
                if type(error) is not redis.ConnectionError:  # the server has answered
                    raise
                self.close()  # the other idle connections are older still
                if command[0] not in REPEATABLE:
                    raise StaleConnectionError(*error.args) from error
        with within(self._options.timeout):
            return self._request(checkout(self._pool), command, wait)

    def verify(self) -> None:
        with contextlib.suppress(IndexError):
            if time.monotonic() - self._idle[-1].idle_since > MAX_TRUSTED_IDLE:
                self.call("PING")

    def session(self, action: Callable[[DeadlineConnection], T]) -> T:
        if self._pid != os.getpid():
            self._open_pool()
        idle = self._take_idle()
        connection = idle or checkout(self._pool)
        connection.has_replied = False
        try:
            connection.begin_use()
            result = action(connection)
        except BaseException as error:
            is_stale = idle is not None and not idle.has_replied
            self._discard(connection, error)
            if is_stale and type(error) is redis.ConnectionError:
                self.close()
                raise StaleConnectionError(*error.args) from error
            raise
        self._keep(connection)
        return result

    def live_server(self) -> Options | None:
        try:
            connection = self._idle[-1]
        except IndexError:
            return None
        is_recent = time.monotonic() - connection.idle_since <= MAX_TRUSTED_IDLE
        # A master that sentinels have replaced accepts writes for some seconds, and loses them.
        return self._options if is_recent and self._options.service is None else None

    def _keep(self, connection: DeadlineConnection) -> None:
        connection.idle_since = time.monotonic()
        self._idle.append(connection)

    def _take_idle(self) -> DeadlineConnection | None:
        """An idle connection, unless the server has closed it or has sent something."""
        try:
            connection = self._idle.pop()
        except IndexError:
            return None
        try:
            if not connection.can_read():
                return connection
        except UNREACHABLE:
            connection.disconnect()
        self._pool.release(connection)
        return None

    def _request(
        self,
        connection: DeadlineConnection,
        command: tuple[bytes | str, ...],
        wait: ReplicaWait | None,
    ) -> Any:
        try:
            connection.begin_use()
            if wait is None or wait.is_needless(connection):
                reply = connection.request(command)
            else:
                wait.require(connection)
                (reply,) = wait.send(connection, (command,))
        except ResponseError:
            self._keep(connection)
            raise
        except BaseException as error:
            self._discard(connection, error)
            raise
        self._keep(connection)
        return reply

    def _discard(self, connection: DeadlineConnection, error: BaseException) -> None:
        connection.disconnect()  # a reply may still arrive
        self._pool.release(connection)
        if isinstance(error, redis.TimeoutError):
            self.close()  # idle connections may be half-open too: each would time out

    def subscriber(self, protocol: int) -> DeadlineConnection:
        connection = checkout(new_pool(self._options, protocol))
        connection.is_consumer = True
        return connection

    def pubsub(self, channel: bytes) -> PubSub:
        pubsub = PubSub(new_pool(self._options, PUBSUB_PROTOCOL))
        pubsub.subscribe(channel)
        return pubsub

    def close(self) -> None:
        if self._pid == os.getpid():
            with contextlib.suppress(IndexError):
                while True:
                    connection = self._idle.pop()
                    connection.disconnect()
                    self._pool.release(connection)
            self._pool.disconnect(inuse_connections=False)
            if sentinels := sentinels_of(self._options):
                sentinels.close()


_diverted: ContextVar[tuple[ContextLink, Commands] | None] = ContextVar("link", default=None)


class ContextLink:
    """Sends commands over its usual link, unless the caller is inside `over`."""

    def __init__(self, usual: Commands) -> None:
        self._usual = usual

    def over(self, link: Commands, action: Callable[[], T]) -> T:
        token = _diverted.set((self, link))
        try:
            return action()
        finally:
            _diverted.reset(token)

    def call(self, *command: bytes | str, wait: ReplicaWait | None = None) -> Any:
        return self._current().call(*command, wait=wait)

    def verify(self) -> None:
        self._current().verify()

    def session(self, action: Callable[[DeadlineConnection], T]) -> T:
        return self._current().session(action)

    def _current(self) -> Commands:
        diverted = _diverted.get()
        return diverted[1] if diverted is not None and diverted[0] is self else self._usual


class RoutingLink(ABC):
    """A `Link` that chooses one of several servers."""

    @abstractmethod
    def route(self, action: Callable[[ServerLink], T]) -> T:
        """Run ``action`` on the current server."""

    def call(self, *command: bytes | str, wait: ReplicaWait | None = None) -> Any:
        return self.route(lambda server: server.call(*command, wait=wait))

    def verify(self) -> None:
        self.route(ServerLink.verify)

    def session(self, action: Callable[[DeadlineConnection], T]) -> T:
        return self.route(lambda server: server.session(action))

    def subscriber(self, protocol: int) -> DeadlineConnection:
        return self.route(lambda server: server.subscriber(protocol))

    def pubsub(self, channel: bytes) -> PubSub:
        return self.route(lambda server: server.pubsub(channel))
