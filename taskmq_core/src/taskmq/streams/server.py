"""Send commands about one stream to the Redis server that has it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from taskmq.base.clock import SystemClock
from taskmq.base.urls import normalized, without_passwords
from taskmq.errors import ConfigError, TransportError
from taskmq.transport.server_clock import ServerClock
from taskmq.transports.redis.connections import DeadlineConnection
from taskmq.transports.redis.errors import FAILURES, translate
from taskmq.transports.redis.failover import open_link
from taskmq.transports.redis.links import Link
from taskmq.transports.redis.options import SCHEMES, parse
from taskmq.transports.redis.replication import ReplicaWait
from taskmq.transports.redis.sentinels import sentinels_of
from taskmq.transports.redis.server import seconds_of

__all__ = ["Command", "GroupMissing", "Servers", "StreamServer", "as_dict", "id_after", "id_parts"]

Command = tuple[bytes | str, ...]

MAX_CACHED = 1000
"""Streams whose connections are kept. It is bounded because programs can generate stream names."""


class GroupMissing(TransportError):
    """The stream or its consumer group does not exist."""


class StreamServer:
    """The server of one stream. Replies are undecoded RESP2. Raises `TransportError`."""

    def __init__(
        self, url: str, stream: str, shared: Link | None = None, *, is_consumer: bool = False
    ) -> None:
        options = replace(parse(url), protocol=2)
        self.url = url
        self.stream = stream
        self.timeout = options.timeout
        self.is_cluster = options.cluster
        self.sentinels = sentinels_of(options)
        self._replica_wait = ReplicaWait.unless_off(options.min_replicas, options.timeout, None)
        self._where = options.where
        self.link = shared or open_link(options, stream, is_consumer=is_consumer)
        self.clock = ServerClock(SystemClock(), lambda: seconds_of(self.call("TIME")))

    def call(self, *command: bytes | str) -> Any:
        """Send one command; a write at most once."""
        try:
            if command[0] == "XADD":
                self.link.verify()
            return self.link.call(*command)
        except FAILURES as error:
            raise self._translated(error) from error

    def transaction(
        self, commands: Sequence[Command], wait: ReplicaWait | None = None
    ) -> list[Any]:
        """Run commands atomically, and return their replies."""
        try:
            if commands and commands[0][0] == "XADD":
                self.link.verify()
            if len(commands) == 1:
                return [self.link.call(*commands[0], wait=wait)]
            return self.link.session(partial(_execute, commands, wait))
        except FAILURES as error:
            raise self._translated(error) from error

    def publish(self, commands: Sequence[Command]) -> list[Any]:
        """A `transaction` that waits for the replicas. It is never repeated."""
        return self.transaction(commands, self._replica_wait)

    def _translated(self, error: Exception) -> TransportError:
        text, about = str(error), f"stream {self.stream!r} on {self._where}"
        if any(sign in text for sign in ("NOGROUP", "no such key", "requires the key to exist")):
            return GroupMissing(f"{about}: {text}")
        if "WRONGTYPE" in text:
            return TransportError(f"{about}: the key holds another type; check the stream's name")
        if "NOPERM" in text or type(error).__name__ == "NoPermissionError":
            return TransportError(
                f"{about}: permission denied ({text}); the user needs ~{self.stream} +@stream "
                "+@connection, and +@transaction to publish batches"
            )
        return translate(error, about, self.stream)


def _execute(
    commands: Sequence[Command], wait: ReplicaWait | None, connection: DeadlineConnection
) -> list[Any]:
    block = [("MULTI",), *commands, ("EXEC",)]
    if wait is not None:
        wait.require(connection)
    replies = (wait.send(connection, block) if wait else connection.pipeline(block))[-1]
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return list(replies)


class Servers:
    """Finds each stream's server. Outside a cluster, the streams of a URL share connections."""

    def __init__(self, *, is_consumer: bool = False) -> None:
        self._is_consumer = is_consumer
        self._servers: dict[tuple[str, str], StreamServer] = {}
        self._shared: dict[str, Link] = {}

    def get(self, url: str, stream: str) -> StreamServer:
        """Raises `ConfigError` if ``url`` is not a Redis URL."""
        server = self._servers.get((url, stream))
        if server is not None:
            return server
        if normalized(url).partition("://")[0] not in SCHEMES:
            raise ConfigError(
                f"stream {stream!r} needs a Redis server, not {without_passwords(url)!r}: "
                "write Streams(app, url='redis://HOST:6379/0')"
            )
        if len(self._servers) >= MAX_CACHED:
            self.close()
            self._servers.clear()
        shared = self._shared.get(url)
        server = StreamServer(normalized(url), stream, shared, is_consumer=self._is_consumer)
        if not server.is_cluster:
            self._shared[url] = server.link
        return self._servers.setdefault((url, stream), server)

    def close(self) -> None:
        """Close idle connections. The next command opens a new one."""
        for server in list(self._servers.values()):
            server.link.close()


def id_parts(entry_id: bytes) -> tuple[int, int]:
    """The milliseconds and the sequence number of an entry id."""
    milliseconds, sequence = entry_id.split(b"-")
    return int(milliseconds), int(sequence)


def id_after(entry_id: bytes) -> bytes:
    """The next possible entry id. Redis 6.0 has no exclusive ranges."""
    milliseconds, sequence = id_parts(entry_id)
    return b"%d-%d" % divmod((milliseconds << 64) + sequence + 1, 1 << 64)


def as_dict(reply: Sequence[Any]) -> dict[bytes, Any]:
    """A reply of alternating names and values."""
    return dict(zip(reply[::2], reply[1::2], strict=True))
