"""Push a task message to its list exactly once, however often the publish is repeated.

kombu resends a message after a connection error, although the first push may have arrived. Each
push therefore leaves a receipt (`taskmq.transports.redis.receipts`). kombu has no hook for that,
and applications bring their own producers, so its channel's ``_put`` is wrapped.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial, wraps
from typing import Any, NamedTuple

from kombu.transport.redis import Channel
from kombu.utils.json import dumps
from redis import ConnectionError as RedisConnectionError
from redis import ConnectionPool, ResponseError
from redis import TimeoutError as RedisTimeoutError

from taskmq.base.first_use import once
from taskmq.errors import ConfigError
from taskmq.transports.redis.connections import checkout
from taskmq.transports.redis.demotion import FollowsPrimary, follow_primary
from taskmq.transports.redis.errors import is_temporary
from taskmq.transports.redis.options import Options, replica_count
from taskmq.transports.redis.receipts import RECEIPT_TTL, Receipt
from taskmq.transports.redis.replicas import Replicas
from taskmq.transports.redis.replication import DeferredWait, ReplicaWait
from taskmq_celery.kombu_private import KOMBU, can_push_once

from .pipelines import Command
from .replicated_pushes import Identity, push_once
from .sentinel_pools import share_sentinels

__all__ = ["identity_of", "push_command", "pushing_once", "send_commands"]

logger = logging.getLogger("taskmq.redis")

STORE_PREFIX = Options().prefix
PUSH = f"""if redis.call('GET', KEYS[2]) == ARGV[2] then return end
redis.call('LPUSH', KEYS[1], ARGV[1])
redis.pcall('SET', KEYS[2], ARGV[2], 'EX', {RECEIPT_TTL})"""


def push_command(prefix: str, key: str, payload: bytes | str, receipt: Receipt) -> tuple[Any, ...]:
    """The script call that pushes ``payload`` to the list ``key``, which includes ``prefix``."""
    return "EVAL", PUSH, "2", key, _receipt_key(prefix, receipt), payload, receipt.tag


def identity_of(key: str, message: Mapping[str, Any]) -> Identity:
    task_id, retries = (
        message["properties"].get("correlation_id"),
        message["headers"].get("retries"),
    )
    return Identity(key, task_id, retries, hash(message["body"]))


def _receipt_key(prefix: str, receipt: Receipt) -> str:
    return prefix + STORE_PREFIX + receipt.name


_Wait = ReplicaWait | None


class _Publish(NamedTuple):
    may_use_lua: bool
    min_replicas: int | None
    pushed: set[Identity]
    """The lists already pushed to. An exchange may route to several, and kombu retries all of
    them."""


_publish: ContextVar[_Publish | None] = ContextVar("publish", default=None)


@contextmanager
def pushing_once(*, may_use_lua: bool, min_replicas: object = None) -> Iterator[None]:
    """Give receipts to the message that kombu publishes in this block, and make it wait for the
    replicas. Raises `ConfigError`."""
    count = replica_count(min_replicas, "broker_url or broker_transport_options")
    if count and not can_push_once():
        raise ConfigError(
            f"min_replicas does not work with this kombu: install {KOMBU.requirement}"
        )
    _wrap_put()
    token = _publish.set(_Publish(may_use_lua, count, set()))
    try:
        yield
    finally:
        _publish.reset(token)


class _NoReplyError(RedisTimeoutError):
    """A push has got no reply in time. Its receipt makes it safe to repeat."""


class _Pusher:
    """Pushes over the connections of one kombu channel, in the best way that the server allows."""

    def __init__(self, channel: Any, publish: _Publish) -> None:
        self.pool, self._prefix = channel.pool, channel.global_keyprefix or ""
        self._methods = [self._by_script, self._by_transaction][0 if publish.may_use_lua else 1 :]
        self._has_tried_multi = False
        keys = self._prefix + STORE_PREFIX
        self._connections = _following_primary(self.pool, f"{keys}none")
        timeout = float(channel.socket_timeout or Options.timeout)
        self._reply_limit = None if channel.socket_timeout else timeout
        self.replica_wait = ReplicaWait.unless_off(
            publish.min_replicas, timeout, f"{keys}replicated"
        )
        if not channel._consumers:  # kombu has opened this connection for a single PING
            channel.client.connection_pool.disconnect(inuse_connections=False)

    def confirm(self, primary: Replicas) -> None:
        if self.replica_wait is not None:
            with self._connection() as connection:
                self.replica_wait.confirm(connection, primary)

    def has_to_wait(self) -> bool:
        if self.replica_wait is None:
            return False
        with self._connection() as connection:
            wait = DeferredWait(self.replica_wait)
            wait.send(connection, ())
            return wait.primary is not None

    def push(self, key: str, payload: str, receipt: Receipt, wait: ReplicaWait | None) -> None:
        key, refusals = self._prefix + key, list[ResponseError]()
        for method in (*self._methods, self._without_receipt):
            try:
                with self._connection() as connection:
                    if wait is not None:
                        wait.require(connection)
                    method(connection, key, payload, receipt, wait)
                break
            except ResponseError as error:
                is_final = is_temporary(error) or str(error).startswith("min_replicas")
                if is_final or method == self._without_receipt:
                    raise
                refusals.append(error)
        del self._methods[: len(refusals)]
        if refusals and not self._methods:
            logger.info("A repeated publish may run twice: Redis refused %s", refusals[-1])

    def expire(self, keys: list[str], milliseconds: int) -> None:
        with self._connection() as connection:
            send_commands(
                connection, [("PEXPIRE", self._prefix + key, milliseconds) for key in keys]
            )

    @contextmanager
    def _connection(self) -> Iterator[FollowsPrimary]:
        connection = checkout(self._connections)
        try:
            yield connection
        except BaseException:
            connection.disconnect()  # replies may still arrive
            raise
        finally:
            self._connections.release(connection)

    def _by_script(
        self, connection: FollowsPrimary, key: str, payload: str, receipt: Receipt, wait: _Wait
    ) -> None:
        """Without a ``socket_timeout``, a silent connection is given up early. The other methods
        cannot do that: their first attempt would not notice that its repeat has overtaken it."""
        connection.reply_limit = self._reply_limit
        try:
            send_commands(connection, [push_command(self._prefix, key, payload, receipt)], wait)
        except RedisTimeoutError as error:
            if self._reply_limit is None:
                raise
            self._connections.disconnect(inuse_connections=False)  # they may be half-open too
            raise _NoReplyError(*error.args) from error
        finally:
            connection.reply_limit = None

    def _by_transaction(
        self, connection: FollowsPrimary, key: str, payload: str, receipt: Receipt, wait: _Wait
    ) -> None:
        send, name = partial(send_commands, connection), _receipt_key(self._prefix, receipt)
        if not self._has_tried_multi:  # where MULTI is refused, the commands after it still run
            send([("MULTI",), ("EXISTS", name), ("EXEC",)], None)
            self._has_tried_multi = True
        writes = [("LPUSH", key, payload), ("SET", name, receipt.tag, "EX", RECEIPT_TTL)]
        replies = None
        while replies is None:  # otherwise the first attempt has just arrived
            reads = [("WATCH", name), ("GET", name)]
            has_arrived = receipt.is_repeat and send(reads, None)[-1] == receipt.tag.encode()
            replies = send([("MULTI",), *([] if has_arrived else writes), ("EXEC",)], wait)[-1]
        for reply in replies:
            if isinstance(reply, ResponseError):
                send([("DEL", name)], None)  # a transaction goes on after a failed command
                raise reply

    def _without_receipt(
        self, connection: FollowsPrimary, key: str, payload: str, receipt: Receipt, wait: _Wait
    ) -> None:
        send_commands(connection, [("LPUSH", key, payload)], wait)


def send_commands(
    connection: FollowsPrimary, commands: Sequence[Command], wait: ReplicaWait | None = None
) -> list[Any]:
    if wait is not None:
        return wait.send(connection, commands)
    connection.send_commands(commands)
    return [connection.read_reply() for _ in commands]


def _following_primary(pool: ConnectionPool, probe_key: str) -> ConnectionPool:
    """A program may have opened its own connection before the app wrapped kombu's pools."""
    if issubclass(pool.connection_class, FollowsPrimary):
        return pool
    own = ConnectionPool(connection_class=pool.connection_class, **pool.connection_kwargs)
    follow_primary(own, probe_key, sentinels=share_sentinels(pool))
    return own


@once
def _wrap_put() -> None:
    if not can_push_once():
        return
    original: Callable[..., None] = Channel._put

    @wraps(original)
    def put(channel: Any, queue: str, message: Any, **options: Any) -> None:
        publish = _publish.get()
        # kombu's own batch cannot wait for replicas.
        is_buffered = options.get("_publish_batch") is not None
        if publish is None or (is_buffered and not _pusher_of(channel, publish).has_to_wait()):
            original(channel, queue, message, **options)
        else:
            _put_once(publish, channel, queue, message)

    Channel._put = put  # type: ignore[method-assign,assignment]  # kombu has no hook


def _pusher_of(channel: Any, publish: _Publish) -> _Pusher:
    if channel.connection is None:  # kombu has reconnected while it declared the queue
        raise RedisConnectionError("the channel was closed before the message was sent")
    pusher: _Pusher | None = vars(channel).get("_pusher")
    if pusher is None or pusher.pool is not channel.pool:
        pusher = channel._pusher = _Pusher(channel, publish)
    return pusher


def _put_once(publish: _Publish, channel: Any, queue: str, message: Any) -> None:
    pusher = _pusher_of(channel, publish)
    key = channel._q_for_pri(queue, channel._get_message_priority(message, reverse=False))
    identity = identity_of((channel.global_keyprefix or "") + key, message)
    while identity not in publish.pushed:
        with suppress(_NoReplyError):  # kombu would wait for a paused server too
            push_once(pusher, identity, partial(pusher.push, key, dumps(message)))
            publish.pushed.add(identity)
    if lifetime := vars(channel).get("_expires", {}).get(queue):  # kombu 5.7 and later
        pusher.expire(
            [channel._q_for_pri(queue, step) for step in channel.priority_steps], lifetime
        )
