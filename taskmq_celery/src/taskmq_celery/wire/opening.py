"""Open the transport for an app's kind of broker."""

from __future__ import annotations

from typing import Any

from taskmq import Transport
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.cluster_urls import applies_settings

from .mode import Mode

__all__ = ["connection_settings", "open_transport"]

CONNECTION_SETTINGS = (
    "broker_read_url",
    "broker_transport",
    "broker_transport_options",
    "broker_use_ssl",
    "broker_user",
    "broker_password",
    "broker_port",
    "broker_vhost",
)


def open_transport(app: CeleryApp, mode: Mode) -> Transport | None:
    """The transport over Celery's queues; ``None`` for a store that the engine opens by URL."""
    if not mode.has_celery_queues:
        return None
    if mode.has_lua_intake:  # each package needs its broker's client library
        from . import redis

        return redis.open_transport(app)
    from . import broker

    return broker.open_transport(app)


def connection_settings(conf: Any, mode: Mode) -> tuple[Any, ...]:
    """The settings that a transport was opened with. It is reopened when they change."""
    if not mode.has_celery_queues and not applies_settings(conf.broker_write_url):
        return (conf.broker_write_url,)
    layout = mode.has_lua_intake, mode.sends_task_messages, mode.advances_canvases_in_broker
    values = (repr(getattr(conf, name)) for name in CONNECTION_SETTINGS)
    return (conf.broker_write_url, mode.has_celery_queues, *layout, *values)
