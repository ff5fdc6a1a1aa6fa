"""Resolve the ``result_backend`` setting to a backend.

A backend is named by an alias (``redis``), a path (``proj.backends:Mine``) or a URL:
``redis://host/1``, ``db+postgresql://…``, ``proj.backends.Mine+scheme://…``. Other packages add
names through the ``celery.result_backends`` entry points.
"""

from __future__ import annotations

from inspect import ismodule
from typing import TYPE_CHECKING, Any

from kombu.utils.imports import symbol_by_name

from celery._bridge.app.configured import properly_configured
from celery._state import current_app
from celery.exceptions import ImproperlyConfigured
from celery.utils.imports import load_extension_class_names
from taskmq.base.first_use import driver_imports
from taskmq_celery.configuration.cluster_urls import is_cluster
from taskmq_celery.configuration.engine_config import is_native, is_wanted

if TYPE_CHECKING:
    from celery.backends.base import Backend
    from celery.loaders.base import BaseLoader

    from .base import Celery

__all__ = (
    "by_name",
    "by_url",
)

UNKNOWN_BACKEND = "Unknown result backend: {0!r}.  Did you spell that correctly? ({1!r})"

BACKEND_ALIASES: dict[str, str] = {
    "arangodb": "celery.backends.arangodb:ArangoDbBackend",
    "azureblockblob": "celery.backends.azureblockblob:AzureBlockBlobBackend",
    "cache": "celery.backends.cache:CacheBackend",
    "cassandra": "celery.backends.cassandra:CassandraBackend",
    "consul": "celery.backends.consul:ConsulBackend",
    "cosmosdbsql": "celery.backends.cosmosdbsql:CosmosDBSQLBackend",
    "couchbase": "celery.backends.couchbase:CouchbaseBackend",
    "couchdb": "celery.backends.couchdb:CouchBackend",
    "database": "celery.backends.database:DatabaseBackend",
    "db": "celery.backends.database:DatabaseBackend",
    "disabled": "celery.backends.base:DisabledBackend",
    "dynamodb": "celery.backends.dynamodb:DynamoDBBackend",
    "elasticsearch": "celery.backends.elasticsearch:ElasticsearchBackend",
    "file": "celery.backends.filesystem:FilesystemBackend",
    "gs": "celery.backends.gcs:GCSBackend",
    "mongodb": "celery.backends.mongodb:MongoBackend",
    "redis": "celery.backends.redis:RedisBackend",
    "rediscluster": "celery.backends.redis_cluster:RedisClusterBackend",
    "rediss": "celery.backends.redis:RedisBackend",
    "rpc": "celery.backends.rpc:RPCBackend",
    "s3": "celery.backends.s3:S3Backend",
    "sentinel": "celery.backends.redis:SentinelBackend",
}


def by_name(
    backend: Any = None,
    loader: BaseLoader | None = None,
    extension_namespace: str = "celery.result_backends",
) -> Any:
    """Resolve a name to a backend class. A class is returned unchanged.

    Raises `ImproperlyConfigured` if it does not name a backend, and ``ImportError`` if its module
    is missing.
    """
    backend = backend or "disabled"
    loader = loader or current_app.loader
    aliases = {
        **BACKEND_ALIASES,
        **loader.override_backends,
        **dict(load_extension_class_names(extension_namespace)),
    }
    try:
        found = symbol_by_name(backend, aliases)
    except ValueError as error:
        raise ImproperlyConfigured(UNKNOWN_BACKEND.format(backend, error)) from error
    if ismodule(found):
        raise ImproperlyConfigured(
            UNKNOWN_BACKEND.format(backend, "is a Python module, not a backend class.")
        )
    return found


def by_url(backend: Any = None, loader: BaseLoader | None = None) -> tuple[Any, str | None]:
    """The backend class for a URL or name, and the URL to pass to it."""
    url = None
    if isinstance(backend, str) and "://" in backend:
        url = backend
        if is_cluster(url):
            return by_name("rediscluster", loader), url
        scheme, _, rest = url.partition("://")
        backend, plus, inner = scheme.partition("+")
        if plus:
            url = f"{inner}://{rest}"
    return by_name(backend, loader), url


def backend_for(app: Celery, spec: Any) -> Backend:
    """Create the backend for a setting. Raises like `by_name`.

    An engine URL (``sqlite:///…``, ``memory://``, ``postgresql://…``) selects the engine's own
    records.
    """
    with properly_configured():
        wanted = is_wanted(spec)
    if not wanted:
        spec = None
    url: str | None
    if isinstance(spec, str) and is_native(spec):
        from celery.backends.native import NativeBackend

        backend_cls, url = NativeBackend, spec
    else:
        try:
            with driver_imports:
                backend_cls, url = by_url(spec, app.loader)
        except ImportError as error:
            known = ", ".join(sorted(BACKEND_ALIASES))
            raise ImproperlyConfigured(
                f"result backend {spec!r} cannot be loaded: {error} (available: {known})"
            ) from error
    instance: Backend = backend_cls(app=app, url=url)
    return instance
