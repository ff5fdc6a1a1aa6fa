"""Read the URLs of a Redis Cluster."""

from __future__ import annotations

from typing import Any
from urllib.parse import parse_qsl, urlsplit

from taskmq import ConfigError
from taskmq.base.urls import CLUSTER_SCHEMES, normalized, without_passwords
from taskmq_celery.wire.mode import first_url

__all__ = ["is_cluster", "split_nodes"]

DEFAULT_PORT = 6379


def is_cluster(urls: Any) -> bool:
    """Whether a URL names a Redis Cluster, by its scheme or by ``?cluster=1``."""
    url = first_url(urls)
    scheme = url.partition(":")[0]
    if scheme not in ("redis", "rediss"):
        return scheme in CLUSTER_SCHEMES
    return dict(parse_qsl(url.partition("?")[2])).get("cluster", "").lower() in ("1", "true")


def split_nodes(url: str) -> tuple[str, list[tuple[str, int]]]:
    """The URL of the first node alone, and the address of every node. Raises `ConfigError`."""
    parts = urlsplit(normalized(url))
    login, at, hosts = parts.netloc.rpartition("@")
    places = [urlsplit(f"//{host}") for host in hosts.split(",")]
    try:
        nodes = [(each.hostname or "localhost", each.port or DEFAULT_PORT) for each in places]
    except ValueError as error:
        raise ConfigError(f"{without_passwords(url)!r}: {error}") from None
    if parts.path.strip("/") not in ("", "0"):
        raise ConfigError(f"{without_passwords(url)!r}: a cluster has database 0 only")
    return f"{parts.scheme}://{login}{at}{places[0].netloc}?{parts.query}", nodes
