"""Learn the nodes of a Redis Cluster when a worker starts."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from celery._bridge.app.configured import properly_configured
from celery._bridge.engine import engine_for
from taskmq.errors import TransportError
from taskmq_celery.configuration.cluster_urls import is_cluster

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["discover_clusters"]


def discover_clusters(app: Celery) -> None:
    """Connect once, before the pool forks. Threads and children that connect later then know every
    node, and do not depend on the ones in the URL. An outage is reported where it matters."""
    if is_cluster(app.conf.broker_write_url):
        with properly_configured(), suppress(TransportError):
            engine_for(app).transport.paused()
    url = app.backend_cls or app.conf.result_backend
    if isinstance(url, str) and is_cluster(url):
        from celery.backends.redis_cluster import RedisClusterBackend  # needs redis-py

        if isinstance(app.backend, RedisClusterBackend):
            with suppress(*app.backend.connection_errors):
                app.backend.client.disconnect_connection_pools()
