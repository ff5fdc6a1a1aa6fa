"""Let kombu's Redis connections leave a primary that has become a replica. See ADR 50.

kombu has no hook for that, and applications open their own connections, so its methods are wrapped.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from importlib import import_module
from typing import Any

from redis import ConnectionPool, ResponseError
from redis.sentinel import SentinelConnectionPool

from taskmq.base.first_use import once
from taskmq.transports.redis import demotion
from taskmq.transports.redis.connections import checkout
from taskmq.transports.redis.demotion import FollowsPrimary, follow_primary
from taskmq.transports.redis.errors import FAILURES
from taskmq_celery.kombu_private import can_follow_failovers
from taskmq_celery.wire.redis.sentinel_pools import share_sentinels

__all__ = ("follow_failovers",)

PROBE_KEY = "_kombu.binding.taskmq.probe"
"""An ACL that lets kombu work covers this key."""
PROBE_TIMEOUT = 1.0
SOCKET_TIMEOUT = 120.0
"""As for the result backend. It outlasts a server that pauses, for which Celery would wait."""

_event_exchanges: set[str] = set()


def follow_failovers(event_exchange: str) -> None:
    """Applies to every Redis channel that this process opens from now on."""
    _event_exchanges.add(event_exchange)
    _wrap_kombu()


@once
def _wrap_kombu() -> None:
    if not can_follow_failovers():
        return
    kombu = import_module("kombu.transport.redis")
    channel, poller = kombu.Channel, kombu.MultiChannelPoller
    channel._get_pool = _following_primary(channel._get_pool)
    kombu.SentinelChannel._get_pool = _following_primary(kombu.SentinelChannel._get_pool)
    channel._put_fanout = _only_on_primary(channel._put_fanout)
    poller._register_LISTEN = _resubscribing(poller._register_LISTEN)
    poller._register_BRPOP = _following_replies(poller._register_BRPOP)


def _following_primary(get_pool: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(get_pool)
    def call(channel: Any, asynchronous: bool = False) -> Any:
        pool = get_pool(channel, asynchronous=asynchronous)
        if isinstance(pool, ConnectionPool):
            _limit_waits(pool)
            key, sentinels = (channel.global_keyprefix or "") + PROBE_KEY, share_sentinels(pool)
            follow_primary(pool, key, is_polled=asynchronous, sentinels=sentinels)
            if not isinstance(pool, SentinelConnectionPool):
                channel._follows_primary = True
                if asynchronous and len(channel.connection.client.alt) > 1:
                    _probe(pool)  # a replica raises, so that kombu tries the next URL
        return pool

    return call


def _limit_waits(pool: ConnectionPool) -> None:
    """kombu sets no timeout, so it would wait for ever on a connection that has gone silent."""
    if pool.connection_kwargs.get("socket_timeout") is None:
        pool.connection_kwargs["socket_timeout"] = SOCKET_TIMEOUT


def _only_on_primary(put_fanout: Callable[..., Any]) -> Callable[..., Any]:
    """A replica accepts a broadcast, which then reaches no worker. Events are too many to test
    each, and rely on the periodic probe."""

    @wraps(put_fanout)
    def call(channel: Any, exchange: str, *args: Any, **kwargs: Any) -> Any:
        if exchange not in _event_exchanges and "_follows_primary" in vars(channel):
            _probe(channel.pool)
        return put_fanout(channel, exchange, *args, **kwargs)

    return call


def _resubscribing(register: Callable[..., Any]) -> Callable[..., Any]:
    """kombu calls ``register`` before each wait. It subscribes again on a closed connection."""

    @wraps(register)
    def call(poller: Any, channel: Any) -> Any:
        client = channel.subclient
        if isinstance(client.connection, FollowsPrimary):
            if client.connection.sentinels is None:
                _probe_for_subscriber(channel)
            if client.connection.is_outdated:
                _disconnect(poller, channel, client, "LISTEN")
        return register(poller, channel)

    return call


def _following_replies(register: Callable[..., Any]) -> Callable[..., Any]:
    """Read control replies on the primary that the sentinels name. An application's own consumers
    stay until the demotion, as with Celery: their producers may not have moved."""

    @wraps(register)
    def call(poller: Any, channel: Any) -> Any:
        connection = channel.client.connection
        reads_replies = all(queue.endswith(".pidbox") for queue in channel.active_queues)
        if reads_replies and isinstance(connection, FollowsPrimary) and connection.is_superseded:
            _disconnect(poller, channel, channel.client, "BRPOP")
        return register(poller, channel)

    return call


def _disconnect(poller: Any, channel: Any, client: Any, kind: str) -> None:
    if (channel, client, kind) in poller._chan_to_sock:
        poller._unregister(channel, client, kind)
        del poller._chan_to_sock[channel, client, kind]
    client.connection.disconnect()


def _probe_for_subscriber(channel: Any) -> None:
    """Use the connection that declared the subscriber's queue, and so leads to the same server."""
    now = time.monotonic()
    if now >= vars(channel).setdefault("_probe_at", now + demotion.PROBE_INTERVAL):
        channel._probe_at = now + demotion.PROBE_INTERVAL
        with suppress(*FAILURES):  # the subscription reports an outage itself
            _probe(channel.pool, PROBE_TIMEOUT)


def _probe(pool: ConnectionPool, timeout: float | None = None) -> None:
    connection = checkout(pool)
    try:
        with suppress(ResponseError):  # a primary that refuses writes still passes messages on
            connection.require_primary(timeout)
    finally:
        pool.release(connection)
