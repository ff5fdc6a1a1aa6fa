"""Rewrite Redis URLs and their options from Celery's spelling to the engine's."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qsl, quote, urlencode

from taskmq.base.urls import REDIS_TLS_OPTIONS

__all__ = ["TRANSPORT_OPTIONS", "redis_address", "sentinel_url", "with_settings"]

RENAMED = {
    "virtual_host": "db",
    "global_keyprefix": "key_prefix",
    "socket_connect_timeout": "connect_timeout",
    "health_check_interval": None,
    "socket_timeout": "timeout",
}
"""Options that kombu reads from a Redis URL, and the engine's name for them, if it has one."""
CERTIFICATES = {"cert_required": "required", "cert_optional": "optional", "cert_none": "none"}
TRANSPORT_OPTIONS = {
    "global_keyprefix": "key_prefix",
    "lua": "lua",
    "max_batch": "max_batch",
    "min_replicas": "min_replicas",
    "socket_connect_timeout": "connect_timeout",
    "socket_timeout": "timeout",
}
"""The keys of ``broker_transport_options`` that apply to the store, and their URL options."""
CERT_REQS = {
    None: "none",
    ssl.CERT_NONE: "none",
    ssl.CERT_OPTIONAL: "optional",
    ssl.CERT_REQUIRED: "required",
}


def redis_address(rest: str) -> str:
    """The part of a URL after ``redis://``, with kombu's options renamed to the engine's."""
    address, mark, query = rest.partition("?")
    if not mark:
        return address
    given = {}
    for name, value in parse_qsl(query, keep_blank_values=True):
        engine_name = RENAMED.get(name, name)
        if engine_name is not None:
            given[engine_name] = CERTIFICATES.get(value.lower(), value)
    return f"{address}?{urlencode(given)}" if given else address


def sentinel_url(url: str, master: str, login: Mapping[str, Any] | None) -> str:
    """Merge ``sentinel://one:26379;sentinel://two:26379/0`` into one engine URL. ``login`` is the
    transport option ``sentinel_kwargs``."""
    addresses, user, database, options = [], "", "", dict[str, str]()
    for each in url.rstrip(";").split(";"):
        place, _, in_url = redis_address(each.partition("://")[2]).partition("?")
        address, _, path = place.partition("/")
        options = dict(parse_qsl(in_url)) | options
        given, at, address = address.rpartition("@")
        user, database = user or given + at, database or path
        addresses.append(address)
    known = {name: value for name, value in (login or {}).items() if value}
    query = {f"sentinel_{name}": known[name] for name in ("username", "password") if name in known}
    if login and login.get("ssl"):
        tls = {name: login[name] for name in REDIS_TLS_OPTIONS if login.get(name) is not None}
        if "ssl_cert_reqs" in login:
            tls["ssl_cert_reqs"] = _cert_reqs(login["ssl_cert_reqs"])
        query |= {f"sentinel_{name}": value for name, value in {"ssl": 1, **tls}.items()}
    query |= options
    merged = f"redis+sentinel://{user}{','.join(addresses)}/{quote(master)}/{database}".rstrip("/")
    return f"{merged}?{urlencode(query)}" if query else merged


def with_settings(url: str, transport_options: Mapping[str, Any] | None, use_ssl: Any) -> str:
    """Add ``broker_transport_options`` and ``broker_use_ssl`` to one of the engine's Redis URLs.
    The URL's own options take precedence."""
    address, _, query = url.partition("?")
    given = transport_options or {}
    options = {option: given.get(name) for name, option in TRANSPORT_OPTIONS.items()}
    if use_ssl and address.startswith(("redis:", "redis+")):
        address = f"rediss{address.removeprefix('redis')}"
    if isinstance(use_ssl, Mapping):
        options |= use_ssl
        if "ssl_cert_reqs" in use_ssl:
            options["ssl_cert_reqs"] = _cert_reqs(use_ssl["ssl_cert_reqs"])
    options = {name: value for name, value in options.items() if value is not None}
    options |= dict(parse_qsl(query))
    return f"{address}?{urlencode(options)}" if options else address


def _cert_reqs(wanted: Any) -> str:
    return CERT_REQS.get(wanted) or str(wanted).lower().split("_")[-1]
