"""redis-py connection pools whose connections respect the caller's deadline.

redis-py fixes a connection's timeouts when it is created. A call to the store has one deadline for
all its steps (`taskmq.base.deadlines`), so these subclasses shorten the timeout of each step.
"""

from __future__ import annotations

import select
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, TypeAlias, cast

import redis
from redis.backoff import NoBackoff
from redis.connection import (
    AbstractConnection,
    Connection,
    ConnectionPool,
    SSLConnection,
    UnixDomainSocketConnection,
)
from redis.retry import Retry
from redis.sentinel import (
    SentinelConnectionPool,
    SentinelManagedConnection,
    SentinelManagedSSLConnection,
)

from taskmq.base.deadlines import left, within
from taskmq.base.drivers.redis_tls import tls_arguments, verified
from taskmq.transports._credentials import Credentials, credentials_for

from .demotion import FollowsPrimary
from .options import Address, Options
from .sentinels import Sentinels, sentinels_of

if TYPE_CHECKING:  # redis-py's annotations of its connections are incomplete
    _Base: TypeAlias = Any
else:
    _Base = AbstractConnection

pack_command: Callable[[Any], bytes] | None
try:
    from hiredis import pack_command
except ImportError:  # hiredis is missing, or older than 2.1
    pack_command = None

__all__ = [
    "SUPPORTS_RESP3",
    "DeadlineConnection",
    "checkout",
    "connection_settings",
    "new_pool",
    "pack_command",
]

UNLIMITED = 2**31
"""Connections in a pool. redis-py 8 would refuse the 101st concurrent thread or greenlet."""
TIMEOUT_TOLERANCE = 0.01
"""Seconds by which a socket's timeout may differ from the deadline. A change is a system call."""
CAN_CHANGE_TIMEOUT = hasattr(Connection, "update_current_socket_timeout")  # redis-py 7 and later
SUPPORTS_RESP3 = not redis.__version__.startswith("4.")
NEEDS_COMMAND_NAME = tuple(map(int, redis.__version__.split(".")[:2])) < (5, 3)


class DeadlineConnection(FollowsPrimary, _Base):  # type: ignore[misc]  # see _Base
    """Waits no longer than the current deadline allows, and never repeats a command that
    may have run."""

    username: str | None
    password: str | None
    socket_timeout: float | None
    socket_connect_timeout: float | None

    def __init__(self, *, options: Options, is_consumer: bool, **settings: Any) -> None:
        self.store_options, self.is_consumer = options, is_consumer
        self.sentinels = sentinels_of(options)
        self.probe_key = f"{options.prefix}none"
        self.is_established = False
        self.current_timeout = options.timeout
        self.has_replied = False
        """Set by each reply to `pipeline` or `request`; a borrower clears it."""
        self.idle_since = 0.0
        self.early_replies: list[Any] = []
        """The reply that `can_read` had to consume, if any."""
        settings["redis_connect_func"] = DeadlineConnection.handshake
        super().__init__(**settings)

    def connect(self) -> None:
        if self.is_established:
            return
        with within(self.store_options.timeout):
            self.shorten_timeouts()
            super().connect()

    def reopen(self) -> None:
        super().reopen()
        self.apply_deadline()

    def shorten_timeouts(self) -> None:
        """Limit the TCP and TLS handshakes."""
        self.socket_connect_timeout = self.socket_timeout = left(self.store_options.connect_timeout)

    def handshake(self) -> None:
        """Log in, and give the open socket the timeout for commands."""
        self.socket_timeout = self.store_options.timeout
        if (provider := self.store_options.credential_provider) is not None:
            login = _credentials(provider).get(left(self.store_options.timeout))
            self.username = login.get("user", self.store_options.username)
            self.password = login["password"]
        try:
            with within(self.store_options.connect_timeout):
                self.on_connect()
        except redis.AuthenticationError as error:
            if provider is None:
                raise
            # The token may have just expired. The next connection gets another.
            raise redis.ConnectionError(f"it refused the login of {provider} ({error})") from error
        _silence_pushes(self._parser)
        if CAN_CHANGE_TIMEOUT:
            self.update_current_socket_timeout(self.store_options.timeout)
        self.current_timeout = self.store_options.timeout
        self.is_established = True

    def disconnect(self, *args: Any, **kwargs: Any) -> None:
        self.is_established = False
        self.early_replies.clear()
        super().disconnect(*args, **kwargs)

    def request(self, command: tuple[bytes | str, ...]) -> Any:
        """Send a command and return its undecoded reply."""
        self.apply_deadline()
        if pack_command is None:
            self.send_command(*command)
        else:
            self.send_packed_command([pack_command(command)], check_health=False)
        reply = self.read_response(disable_decoding=True)
        self.has_replied = True
        return reply

    def pipeline(self, commands: Sequence[tuple[bytes | str, ...]]) -> list[Any]:
        """Send commands in one round trip. After an error, the caller must disconnect."""
        self.send_commands(commands)
        replies = [self.read_response(disable_decoding=True) for _ in commands]
        self.has_replied = True
        return replies

    def send_commands(self, commands: Sequence[tuple[bytes | str, ...]]) -> None:
        self.apply_deadline()
        if pack_command is None:
            packed = self.pack_commands(commands)
        else:
            packed = [b"".join(map(pack_command, commands))]
        self.send_packed_command(packed, check_health=False)

    def read_reply(self) -> Any:
        reply = self.read_response(disable_decoding=True)
        self.has_replied = True
        return reply

    def reply_timeout(self) -> float:
        return left(self.store_options.timeout)

    def apply_deadline(self) -> None:
        if CAN_CHANGE_TIMEOUT:
            seconds = left(self.store_options.timeout)
            if abs(seconds - self.current_timeout) > TIMEOUT_TOLERANCE:
                self.update_current_socket_timeout(seconds)
                self.current_timeout = seconds

    def can_read(self, timeout: float = 0) -> bool:
        if self.early_replies:
            return True
        try:
            return bool(super().can_read(timeout))
        except AttributeError:
            if hasattr(select, "poll"):
                raise
        # redis-py 8 relies on select.poll if it was imported before eventlet removed that.
        try:
            reply = super().read_response(
                timeout=timeout, disconnect_on_error=False, push_request=True
            )
        except redis.TimeoutError:
            return False
        self.early_replies.append(reply)
        return True

    def read_response(self, *args: Any, **kwargs: Any) -> Any:
        if self.early_replies:
            return self.early_replies.pop()
        is_bounded = CAN_CHANGE_TIMEOUT or self.checks_while_waiting
        if not is_bounded and not self.can_read(left(self.store_options.timeout)):
            self.disconnect()
            raise redis.TimeoutError("Timeout reading from socket")
        return super().read_response(*args, **kwargs)


def _credentials(provider: str) -> Credentials:
    return credentials_for(provider, "redis", redis.ConnectionError)


def _silence_pushes(parser: Any) -> None:
    """redis-py 5 logs each pushed message at INFO. Only its `PubSub` has an option for that."""
    if hasattr(parser, "set_pubsub_push_handler"):
        parser.set_pubsub_push_handler(lambda message: message)
    elif hasattr(parser, "set_push_handler"):  # 5.0
        parser.set_push_handler(lambda message: message)


class TcpConnection(DeadlineConnection, Connection):
    pass


class TlsConnection(DeadlineConnection, SSLConnection):
    pass


class UnixConnection(DeadlineConnection, UnixDomainSocketConnection):
    pass


class MasterConnection(DeadlineConnection, SentinelManagedConnection):
    """Connects to the master in the time that is left after asking the sentinels."""

    def connect_to(self, address: Address) -> None:
        self.shorten_timeouts()
        super().connect_to(address)  # type: ignore[no-untyped-call]  # untyped in redis-py


class TlsMasterConnection(MasterConnection, SentinelManagedSSLConnection):
    pass


class _PrimaryFinder:
    """Takes the place of redis-py's ``Sentinel`` in a pool."""

    def __init__(self, sentinels: Sentinels, timeout: float, *, is_consumer: bool) -> None:
        self._sentinels, self._timeout, self._is_consumer = sentinels, timeout, is_consumer

    def discover_master(self, service_name: str) -> Address:
        primary = self._sentinels.discover(left(self._timeout))
        return (self._is_consumer and self._sentinels.draining) or primary


def new_pool(options: Options, protocol: int, *, is_consumer: bool = False) -> ConnectionPool:
    """A pool of `DeadlineConnection` for one server, or for the master that sentinels name.

    A consumer's connections lead to the old master for as long as that is drained.
    """
    own = {"options": options, "max_connections": UNLIMITED, "retry": Retry(NoBackoff(), 0)}
    settings: dict[str, Any] = own | connection_settings(options, protocol)
    settings["is_consumer"] = is_consumer
    if options.credential_provider is not None:
        _credentials(options.credential_provider)  # a wrong name raises here, and not in a thread
    kind: type[DeadlineConnection]
    if sentinels := sentinels_of(options):
        kind = TlsMasterConnection if options.tls else MasterConnection
        finder = _PrimaryFinder(sentinels, options.connect_timeout, is_consumer=is_consumer)
        return SentinelConnectionPool(options.service, finder, connection_class=kind, **settings)
    if options.unix_socket is not None:
        kind, settings["path"] = UnixConnection, options.unix_socket
    else:
        kind = TlsConnection if options.tls else TcpConnection
        settings["host"], settings["port"] = options.addresses[0]
    return ConnectionPool(connection_class=kind, **settings)


def checkout(pool: ConnectionPool) -> DeadlineConnection:
    """Take an open connection from a pool that `new_pool` made."""
    connection = pool.get_connection("PING") if NEEDS_COMMAND_NAME else pool.get_connection()
    return cast("DeadlineConnection", connection)


def connection_settings(options: Options, protocol: int) -> dict[str, Any]:
    """The arguments that redis-py's blocking and asyncio connections share."""
    settings: dict[str, Any] = {
        "db": options.db,
        "username": options.username,
        "password": options.password,
        "socket_timeout": options.timeout,
    }
    if SUPPORTS_RESP3:
        settings["protocol"] = protocol
    if hasattr(redis, "DriverInfo") and not options.driver:
        # Otherwise each new connection reads the version from the package's metadata.
        settings["driver_info"] = redis.DriverInfo(lib_version=redis.__version__)
    if options.unix_socket is None:
        settings["socket_connect_timeout"] = options.connect_timeout
        settings["socket_keepalive"] = True
    settings |= tls_arguments(options.tls_options) | options.driver
    return verified(settings) if options.tls else settings
