"""Let the Sentinel pools of kombu and of the backend follow a failover as the store does."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from redis import Connection, ConnectionPool, Redis, SSLConnection
from redis.sentinel import Sentinel, SentinelConnectionPool

from taskmq.transports.redis.demotion import FollowsPrimary
from taskmq.transports.redis.errors import FAILURES
from taskmq.transports.redis.sentinels import Sentinels, sentinels_for
from taskmq_celery.redis_private import forces_master_ip

__all__ = ["read_from_old_primary", "share_sentinels"]

TIMEOUT = 5.0
"""Seconds for each sentinel, unless ``sentinel_kwargs`` has a ``socket_timeout``."""
OLD_PRIMARY_TIMEOUT = 1.0


def share_sentinels(pool: ConnectionPool) -> Sentinels | None:
    """Make an unused pool ask this process's `Sentinels`, and return those.

    ``None`` for a pool that has no sentinels, or that finds its primary in a way of its own.
    """
    if not isinstance(pool, SentinelConnectionPool) or not pool.is_master:
        return None
    manager = pool.sentinel_manager
    if type(manager) is not Sentinel or forces_master_ip(manager):
        return None
    places = [each.connection_pool.connection_kwargs for each in manager.sentinels]
    addresses = [(each["host"], int(each["port"])) for each in places]
    settings = manager.sentinel_kwargs
    sentinels = sentinels_for(pool.service_name, addresses, settings, manager.min_other_sentinels)
    timeout = len(addresses) * (settings.get("socket_timeout") or TIMEOUT)
    vars(manager)["discover_master"] = lambda service_name: sentinels.discover(timeout)
    return sentinels


def read_from_old_primary(
    pool: ConnectionPool, settings: Mapping[str, Any], keys: Sequence[bytes]
) -> dict[bytes, bytes]:
    """The values of those keys that exist on a primary that the sentinels have just replaced.

    ``settings`` are redis-py's arguments for a connection. The result is empty if there was no
    recent failover, or if that server does not answer.
    """
    kind = pool.connection_class
    sentinels = kind.sentinels if issubclass(kind, FollowsPrimary) else None
    if sentinels is None or (old := sentinels.replaced) is None:
        return {}
    own = {
        "connection_class": SSLConnection if issubclass(kind, SSLConnection) else Connection,
        "host": old[0],
        "port": old[1],
        "socket_connect_timeout": OLD_PRIMARY_TIMEOUT,
        "socket_timeout": OLD_PRIMARY_TIMEOUT,
        "retry_on_timeout": False,
    }
    direct = ConnectionPool(**{**settings, **own})
    try:
        values: Any = Redis(connection_pool=direct).mget(keys)
    except FAILURES:
        return {}
    finally:
        direct.disconnect()
    return {key: value for key, value in zip(keys, values, strict=True) if value is not None}
