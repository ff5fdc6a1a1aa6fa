"""redis-py's TLS arguments, with certificates checked unless the user has turned that off."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskmq.base.urls import REDIS_TLS_OPTIONS
from taskmq.errors import ConfigError

__all__ = ["is_verified", "sentinel_arguments", "tls_arguments", "tls_value", "verified"]

CERT_REQS = ("required", "optional", "none")


def is_verified(arguments: Mapping[str, Any]) -> bool:
    return arguments.get("ssl_cert_reqs", "required") not in (None, 0, "none")


def verified(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Add the checks that are not written. Before version 6, redis-py checks no host name."""
    return {"ssl_cert_reqs": "required", "ssl_check_hostname": is_verified(arguments), **arguments}


def tls_value(name: str, text: str) -> str:
    """A URL option. ``CERT_NONE`` and its like are accepted too, since Celery's URLs spell them
    so. Raises `ConfigError`."""
    if name != "ssl_cert_reqs":
        return text
    if (value := text.lower().removeprefix("cert_")) not in CERT_REQS:
        raise ConfigError(f"ssl_cert_reqs must be required, optional or none, got {text!r}")
    return value


def tls_arguments(options: Mapping[str, str]) -> dict[str, Any]:
    """A URL's TLS options as redis-py takes them."""
    return {
        name: options[name].lower() not in ("0", "false")
        if name == "ssl_check_hostname"
        else tls_value(name, options[name])
        for name in REDIS_TLS_OPTIONS
        if name in options
    }


def sentinel_arguments(
    options: Mapping[str, str], server_tls: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """redis-py's arguments for TLS to the sentinels, from a URL's options. The server's TLS
    options are the defaults. Raises `ConfigError`."""
    own = {
        name: options[key] for name in REDIS_TLS_OPTIONS if (key := f"sentinel_{name}") in options
    }
    flag = options.get("sentinel_ssl", "0").lower()
    if flag not in ("0", "1", "false", "true"):
        raise ConfigError(f"sentinel_ssl must be 0 or 1, got {flag!r}")
    if flag in ("1", "true"):
        return {"ssl": True, **(server_tls or {}), **tls_arguments({**options, **own})}
    if own:
        raise ConfigError(f"sentinel_{next(iter(own))} needs sentinel_ssl=1")
    return {}
