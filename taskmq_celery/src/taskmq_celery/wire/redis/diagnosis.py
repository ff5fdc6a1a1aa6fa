"""The ``celery doctor`` checks for a Redis broker."""

from __future__ import annotations

import contextlib
import time
from typing import Any

from redis.exceptions import ResponseError

from taskmq.transports.redis.options import parse
from taskmq.transports.redis.server import Server
from taskmq_celery.celery_app import CeleryApp

from .settings import store_options

__all__ = ["connection_findings", "findings", "replica_wait"]

GENERAL_OPTIONS = frozenset(
    {
        "lease",
        "lua",
        "max_batch",
        "min_replicas",
        "polling_interval",
        "reauth_check_interval",
        "connect_retries_timeout",
    }
    | {"max_retries", "interval_start", "interval_step", "interval_max"}
)
"""Transport options that are read outside kombu's Redis channel."""


def findings(app: CeleryApp) -> list[str]:
    """Messages about the risks of this configuration on this server. Connects to it."""
    with app.connection_for_read() as connection:
        return connection_findings(app, connection)


def connection_findings(app: CeleryApp, connection: Any) -> list[str]:
    """The findings that apply with and without Lua."""
    return [*_option_findings(app, connection), *_server_findings(connection.default_channel)]


def replica_wait(app: CeleryApp, store_url: str | None) -> tuple[bool, str]:
    """Whether a submit waits for replicas, and a description with the measured time.

    ``store_url`` is that of a store that kombu does not know. Raises `TransportError`.
    """
    with contextlib.closing(
        Server(parse(store_url) if store_url else store_options(app))
    ) as server:
        if (wait := server.replica_wait) is None:
            return False, "a submit waits for none (min_replicas=0), so a failover can lose tasks"
        replicas = server.session(wait.count)
        began = time.monotonic()
        server.confirm(replicas)
        elapsed = time.monotonic() - began
    if replicas.refuses_wait or (replicas.online is None and not wait.min_replicas):
        command = "WAIT" if replicas.refuses_wait else "INFO"
        return False, f"the server refuses {command}, so a submit waits for none"
    if not (count := wait.needed(replicas)):
        return False, "the primary has none that work, so a submit does not wait"
    return True, (
        f"a submit waits until {count} of the primary's replicas have it, which took "
        f"{1000 * elapsed:.1f} ms; min_replicas=0 in broker_transport_options turns that off"
    )


def _option_findings(app: CeleryApp, connection: Any) -> list[str]:
    known = {*connection.default_channel.from_transport_options, *GENERAL_OPTIONS}
    return [
        f"broker_transport_options[{name!r}] is unknown on Redis; Celery ignores it too"
        for name in app.conf.broker_transport_options or {}
        if name not in known
    ]


def _server_findings(channel: Any) -> list[str]:
    found = []
    with contextlib.suppress(ResponseError):  # INFO may be forbidden
        policy = channel.client.info("memory").get("maxmemory_policy", "")
        if policy.startswith("allkeys"):
            found.append(f"maxmemory-policy {policy} can evict tasks: set it to noeviction")
    if unacked := channel.client.zcard(channel.unacked_index_key):
        found.append(
            f"Celery workers hold {unacked} unacknowledged messages: stop them with SIGTERM, or "
            f"those run only after visibility_timeout ({channel.visibility_timeout} s)"
        )
    return found
