"""Let ``taskmq status --transport URL`` and its kin see Celery's queues, without an app."""

from __future__ import annotations

from importlib import import_module

from taskmq import Transport
from taskmq_celery.configuration.broker_urls import BROKERS
from taskmq_celery.engine import engine_for

from .mode import is_redis, wire_of
from .opening import PACKAGES

__all__ = ["open_queues"]


def open_queues(url: str) -> Transport | None:
    """The entry point in ``taskmq.brokers``. ``None``: the URL has no queues of Celery's."""
    if url.partition(":")[0] not in ("redis", "rediss", *BROKERS):
        return None
    app = import_module("celery").Celery(set_as_current=False, fixups=[])
    app.conf.broker_read_url = app.conf.broker_write_url = url
    wire = wire_of(app)
    if not wire.tasks:
        return None
    if wire.broker == "kombu":
        redis = import_module(PACKAGES["redis"]) if is_redis(app.conf) else None
        has_queues = redis is None or redis.has_declared_queues(app, url)
        return engine_for(app).transport if has_queues else None
    transport: Transport | None = import_module(PACKAGES["redis"]).open_if_declared(app, url)
    return transport
