"""Read the URLs of a Redis Cluster, and apply Celery's ``broker_*`` settings to them."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

from taskmq import ConfigError
from taskmq.support.urls import CLUSTER_SCHEMES, normalized, without_passwords
from taskmq_celery.wire.mode import first_url

__all__ = ["TRANSPORT_OPTIONS", "applies_settings", "is_cluster", "split_nodes", "with_settings"]

TRANSPORT_OPTIONS = {
    "global_keyprefix": "key_prefix",
    "lua": "lua",
    "max_batch": "max_batch",
    "socket_connect_timeout": "connect_timeout",
    "socket_timeout": "timeout",
}
"""The keys of ``broker_transport_options`` that apply to a cluster, and their URL options."""
CERT_REQS = {
    None: "none",
    ssl.CERT_NONE: "none",
    ssl.CERT_OPTIONAL: "optional",
    ssl.CERT_REQUIRED: "required",
}
DEFAULT_PORT = 6379


def is_cluster(urls: Any) -> bool:
    """Whether a URL names a Redis Cluster, by its scheme or by ``?cluster=1``."""
    url = first_url(urls)
    scheme = url.partition(":")[0]
    if scheme not in ("redis", "rediss"):
        return scheme in CLUSTER_SCHEMES
    return dict(parse_qsl(url.partition("?")[2])).get("cluster", "").lower() in ("1", "true")


def applies_settings(urls: Any) -> bool:
    """Whether `with_settings` applies. With ``?cluster=1`` the URL alone has always named the keys,
    and a key prefix from the settings would hide the stored jobs."""
    return first_url(urls).partition(":")[0] in CLUSTER_SCHEMES


def with_settings(url: str, transport_options: Mapping[str, Any] | None, use_ssl: Any) -> str:
    """Add the settings to an engine URL. The URL's own options take precedence."""
    address, _, query = url.partition("?")
    given = transport_options or {}
    options = {option: given.get(name) for name, option in TRANSPORT_OPTIONS.items()}
    if use_ssl:
        address = f"rediss://{address.partition('://')[2]}"
    if isinstance(use_ssl, Mapping):
        options |= use_ssl
        if "ssl_cert_reqs" in use_ssl:
            wanted = use_ssl["ssl_cert_reqs"]
            options["ssl_cert_reqs"] = CERT_REQS.get(wanted) or str(wanted).lower().split("_")[-1]
    options = {name: value for name, value in options.items() if value is not None}
    return f"{address}?{urlencode(options | dict(parse_qsl(query)))}"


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
