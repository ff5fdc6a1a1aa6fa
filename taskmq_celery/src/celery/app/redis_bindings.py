"""Let kombu declare expiring queues on a Redis that runs no Lua.

kombu 5.7 expires their bindings with scripts, and remote control, events and ``rpc://`` use such
queues. Where the server refuses, the binding is permanent, as in earlier kombu releases. kombu has
no hook for this, and programs open connections of their own, so its channel class is wrapped.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, wraps
from importlib import import_module
from typing import Any

__all__ = ("allow_bindings_without_lua",)


@cache
def allow_bindings_without_lua() -> None:
    """Changes nothing on a server that runs scripts."""
    channel = import_module("kombu.transport.redis").Channel
    if hasattr(channel, "maybe_refresh_binding_expiry"):
        for name in ("_queue_bind", "maybe_refresh_binding_expiry"):
            setattr(channel, name, _with_fallback(getattr(channel, name)))


def _with_fallback(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def call(channel: Any, *args: Any, **kwargs: Any) -> Any:
        try:
            return method(channel, *args, **kwargs)
        except channel.ResponseError as error:
            if not import_module("taskmq.transports.redis.errors").denies_command(error):
                raise
        channel._expires.clear()
        return method(channel, *args, **kwargs)

    return call
