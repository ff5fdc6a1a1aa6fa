"""A ``redis.asyncio`` connection to the server that the blocking connections use.

Only those discover a primary, follow a failover and report errors. This one is opened just after
one of them has had a reply, and is dropped as soon as any connection fails.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress

import redis
from redis.asyncio.connection import Connection, SSLConnection, UnixDomainSocketConnection
from redis.exceptions import NoScriptError, ResponseError

from .connections import SUPPORTS_RESP3, connection_settings, pack_command
from .errors import FAILURES
from .login_errors import explain
from .options import Options
from .replicas import Replicas
from .replication import ReplicaWait
from .sentinels import Sentinels
from .server import Command, Server

__all__ = ["BROKEN", "AsyncConnection", "LoopConnection", "write"]

AsyncConnection = Connection | UnixDomainSocketConnection

WARM_UP, WARM_UP_WITH_TLS = 8, 100
"""A loop connects at this call. For a short-lived loop, threads cost less than a connection."""
FIRST_PAUSE, LONGEST_PAUSE = 1.0, 60.0
"""Seconds between attempts to connect."""
BROKEN = (*FAILURES, asyncio.TimeoutError, AttributeError, RuntimeError)
"""redis-py and uvloop raise the last two if the connection is closed during a call."""

log = logging.getLogger("taskmq.redis")


class LoopConnection:
    """For one event loop. It is a `taskmq.transports.redis.replication.Peer`."""

    sentinels: Sentinels | None = None

    def __init__(self, server: Server) -> None:
        self.timeout = server.timeout
        self.replicas: Replicas | None = None
        self.endpoint = ""
        self._server = server
        self._connection: AsyncConnection | None = None
        self._lifetime: AsyncGenerator[None, None] | None = None
        self._epoch = 0
        self._calls_to_skip = WARM_UP_WITH_TLS if server.uses_tls else WARM_UP
        self._retry_at, self._pause = 0.0, FIRST_PAUSE
        self._is_opening = self._is_closed = self._has_timed_out = False
        self._caller: asyncio.Task[object] | None = None

    def is_available(self) -> bool:
        """Whether it is open or worth opening. Each call counts as a use."""
        self._calls_to_skip -= 1
        if self._connection is not None:
            return True
        return self._calls_to_skip <= 0 and self._target() is not None

    def reply_timeout(self) -> float:
        return self.timeout

    def is_being_replaced(self) -> bool:
        return self._epoch != self._server.epoch

    def _target(self) -> Options | None:
        # redis-py 4 cannot keep a connection open across a cancelled read.
        if self._is_closed or not SUPPORTS_RESP3 or time.monotonic() < self._retry_at:
            return None
        options = self._server.live_server()
        # Further driver arguments, such as a credential provider, may block.
        return None if options is None or options.driver or options.credential_provider else options

    async def get(self) -> AsyncConnection | None:
        """The open connection, or a new one. ``None`` if there can be none now."""
        connection = self._connection
        if connection is not None:
            if connection.is_connected and self._epoch == self._server.epoch:
                return connection
            await self.drop(connection)
        epoch = self._server.epoch
        if self._is_opening or (options := self._target()) is None:
            return None
        self._is_opening, self._epoch = True, epoch
        try:
            await self._open(options)
        except Exception as error:  # the blocking call reports what is wrong with the server
            log.debug(
                "no connection on the event loop to %s: %r", self._server.where, explain(error)
            )
            self._retry_at = time.monotonic() + self._pause
            self._pause = min(2 * self._pause, LONGEST_PAUSE)
        finally:
            self._is_opening = False
        return self._connection

    async def _open(self, options: Options) -> None:
        connection = _new_connection(options)
        try:
            opening = connection.connect()  # type: ignore[no-untyped-call]  # in redis-py
            await asyncio.wait_for(opening, options.connect_timeout)
        except BaseException:
            await connection.disconnect(nowait=True)
            raise
        self._connection, self._lifetime = connection, _until_shutdown(connection)
        host, port = options.addresses[0]
        self.replicas, self.endpoint = None, options.unix_socket or f"{host}:{port}"
        self._retry_at, self._pause = time.monotonic() + FIRST_PAUSE, FIRST_PAUSE
        await anext(self._lifetime)

    async def pipeline(
        self, commands: Sequence[Command], wait: ReplicaWait | None = None
    ) -> list[object]:
        """The replies, with ``None`` for each command that has failed and may have run, or that
        the replicas have not confirmed.

        Raises `TransportTimeout` after `time_out`. For one caller at a time.
        """
        self._caller, self._has_timed_out = asyncio.current_task(), False
        connection = None
        try:
            if (connection := await self.get()) is not None:
                return await self._exchange(connection, commands, wait)
        except BROKEN:
            self._server.note_failure()
            await self.drop(connection)
        except (Exception, asyncio.CancelledError):
            await self.drop(connection)  # a reply may still arrive
            if not self._has_timed_out:
                raise
            self._server.close()  # the blocking connections may be half-open too
            timeout = redis.TimeoutError("Timeout reading from socket")
            raise self._server.translated(timeout) from timeout
        finally:
            self._caller = None
        return [None] * len(commands)

    async def _exchange(
        self, connection: AsyncConnection, commands: Sequence[Command], wait: ReplicaWait | None
    ) -> list[object]:
        steps = None if wait is None or wait.is_needless(self) else wait.steps(self)
        extra = next(steps) if steps else []
        await write(connection, [*commands, *extra])
        replies = await _read(connection, len(commands))
        while steps and (extra := steps.send(await _read(connection, len(extra)))):
            await write(connection, extra)
        for index, reply in enumerate(replies):
            if isinstance(reply, ResponseError):
                replies[index] = None
                if not isinstance(reply, NoScriptError):  # it may no longer be the right server
                    self._server.note_failure()
        return replies

    def time_out(self) -> None:
        if self._caller is not None:
            self._has_timed_out = True
            self._caller.cancel()

    async def drop(self, connection: AsyncConnection | None) -> None:
        """Close ``connection``, unless it has been replaced. It does not wait."""
        if connection is not None and connection is self._connection and self._lifetime:
            lifetime, self._connection, self._lifetime = self._lifetime, None, None
            with suppress(*BROKEN):
                await connection.disconnect(nowait=True)
                await lifetime.aclose()

    async def close(self) -> None:
        self._is_closed = True
        await self.drop(self._connection)


async def write(connection: AsyncConnection, commands: Sequence[Command]) -> None:
    if pack_command is None:
        packed = connection.pack_commands(commands)
    else:
        packed = [b"".join(map(pack_command, commands))]
    await connection.send_packed_command(packed, check_health=False)


async def _read(connection: AsyncConnection, count: int) -> list[object]:
    replies: list[object] = []
    for _ in range(count):
        try:
            replies.append(await connection.read_response(disable_decoding=True))
        except ResponseError as error:
            replies.append(error)
    return replies


def _new_connection(options: Options) -> AsyncConnection:
    """It speaks RESP2, in which messages arrive as ordinary replies."""
    settings = connection_settings(options, 2)
    settings.update(socket_timeout=None, socket_connect_timeout=options.connect_timeout)
    if options.unix_socket is not None:
        return UnixDomainSocketConnection(path=options.unix_socket, **settings)
    host, port = options.addresses[0]
    return (SSLConnection if options.tls else Connection)(host=host, port=port, **settings)


async def _until_shutdown(connection: AsyncConnection) -> AsyncGenerator[None, None]:
    """``asyncio.run`` closes the loop's async generators last. A loop has no other exit hook."""
    try:
        yield
    finally:
        with suppress(*BROKEN):
            await connection.disconnect()
