"""Let kombu work on a Redis that runs no Lua.

Remote control, events and ``rpc://`` consume through kombu, which uses scripts to release a lock
and, since 5.7, to expire bindings. kombu has no hook for either, and applications open their own
connections, so its methods are wrapped.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from importlib import import_module
from typing import Any

from taskmq.base.first_use import once

__all__ = ("tolerate_denied_scripts",)


@once
def tolerate_denied_scripts() -> None:
    """Changes nothing on a server that runs scripts."""
    from taskmq_celery.kombu_private import can_bind_without_lua  # it loads the engine

    redis = import_module("kombu.transport.redis")
    redis.QoS.restore_visible = _leaving_lock(redis.QoS.restore_visible)
    if hasattr(redis.Channel, "maybe_refresh_binding_expiry") and can_bind_without_lua():
        for name in ("_queue_bind", "maybe_refresh_binding_expiry"):
            setattr(redis.Channel, name, _without_expiry(getattr(redis.Channel, name)))


def _leaving_lock(restore: Callable[..., Any]) -> Callable[..., Any]:
    """Ignore a denied lock release. The messages are already restored, and the lock expires by
    itself."""

    @wraps(restore)
    def call(qos: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return restore(qos, *args, **kwargs)
        except qos.channel.ResponseError as error:
            if not _is_denied(error):
                raise
        return None

    return call


def _without_expiry(method: Callable[..., Any]) -> Callable[..., Any]:
    """Retry without expiry if scripts are denied. The bindings are then permanent, as before kombu
    5.7."""

    @wraps(method)
    def call(channel: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return method(channel, *args, **kwargs)
        except channel.ResponseError as error:
            if not _is_denied(error):
                raise
        channel._expires.clear()
        return method(channel, *args, **kwargs)

    return call


def _is_denied(error: Exception) -> bool:
    from taskmq.transports.redis.errors import denies_command

    return bool(denies_command(error))
