"""The private names of redis-py that we use."""

from __future__ import annotations

from typing import Any

from taskmq.base.imports import Library

REDIS = Library("redis-py", "redis==8.2.1")


def socket_of(connection: object) -> Any:
    """The connection's socket, or None. Callers also work without it, but wait less efficiently."""
    is_from_redis = type(connection).__module__.startswith("redis.")
    if is_from_redis:
        REDIS.supports("Access to the sockets of Redis connections", (connection, "_sock"))
    return getattr(connection, "_sock", None)


def forces_master_ip(sentinel: object) -> bool:
    """Whether a ``Sentinel`` was given ``force_master_ip``, which older releases lack."""
    return getattr(sentinel, "_force_master_ip", None) is not None
