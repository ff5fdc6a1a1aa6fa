"""The ``celery doctor`` checks for a Redis broker."""

from __future__ import annotations

import contextlib
from typing import Any

from redis.exceptions import ResponseError

from taskmq import Transport
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.mode import mode_of

__all__ = ["connection_findings", "findings"]

GENERAL_OPTIONS = frozenset(
    {"lease", "lua", "polling_interval", "reauth_check_interval", "connect_retries_timeout"}
    | {"max_retries", "interval_start", "interval_step", "interval_max"}
)
"""Transport options that are read outside kombu's Redis channel."""


def findings(app: CeleryApp, transport: Transport) -> list[str]:
    """Messages about the risks of this configuration on this server. Connects to it."""
    with app.connection_for_read() as connection:
        found = connection_findings(app, connection)
    if not mode_of(app).sends_canvas_messages:
        ours = {worker.id for worker in transport.workers()}
        if others := sorted({name for reply in app.control.ping() for name in reply} - ours):
            found.append(
                f"Celery workers are running ({', '.join(others)}): set TASKMQ_WIRE=celery until "
                "the last one is replaced"
            )
    return found


def connection_findings(app: CeleryApp, connection: Any) -> list[str]:
    """The findings that apply with and without Lua."""
    return [*_option_findings(app, connection), *_server_findings(connection.default_channel)]


def _option_findings(app: CeleryApp, connection: Any) -> list[str]:
    known = {*connection.default_channel.from_transport_options, *GENERAL_OPTIONS}
    found = [
        f"broker_transport_options[{name!r}] is unknown on Redis; Celery ignores it too"
        for name in app.conf.broker_transport_options or {}
        if name not in known
    ]
    if connection.ssl and connection.ssl.get("ssl_cert_reqs", "required") in (0, None, "none"):
        found.append("the server's certificate is not verified: set ssl_cert_reqs to 'required'")
    return found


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
