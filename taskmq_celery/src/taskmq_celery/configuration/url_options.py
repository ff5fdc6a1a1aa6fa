"""Convert the engine's broker URL options for kombu, which would not recognize or parse them."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import wraps
from importlib import import_module
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from taskmq import ConfigError
from taskmq.base.drivers.redis_tls import sentinel_arguments
from taskmq.base.first_use import once
from taskmq_celery.kombu_private import can_choose_protocol
from taskmq_celery.wire.mode import REDIS_SCHEMES, first_url

__all__ = ["UrlOptions", "options_of_servers", "sentinel_kwargs", "url_options"]


class UrlOptions(NamedTuple):
    connect_timeout: float | None
    transport_options: dict[str, Any]


def url_options(url: Any, transport_options: dict[str, Any], use_ssl: object = None) -> UrlOptions:
    """The settings of a kombu connection, with the URL's taking precedence. Raises
    `ConfigError`."""
    scheme, query = first_url(url).partition(":")[0], first_url(url).partition("?")[2]
    given, options = dict(parse_qsl(query)), dict(transport_options)
    if scheme.startswith(("sqla", "mongodb")):  # their drivers read the query themselves
        return UrlOptions(None, options)
    connect_timeout = _seconds(given, "connect_timeout")
    if scheme in REDIS_SCHEMES:
        if timeout := _seconds(given, "socket_timeout") or _seconds(given, "timeout"):
            options["socket_timeout"] = timeout
        if connect_timeout and scheme != "redis+socket":
            options["socket_connect_timeout"] = connect_timeout
        of_all = options_of_servers(url)
        if "min_replicas" in of_all:
            options["min_replicas"] = of_all["min_replicas"]
        if "protocol" in given:
            options["protocol"] = _protocol(given["protocol"])
            _let_kombu_choose_protocol()
        if login := sentinel_kwargs(of_all, options, use_ssl):
            options["sentinel_kwargs"] = login
    return UrlOptions(connect_timeout, options)


def options_of_servers(urls: Any) -> dict[str, str]:
    """The options that apply to all servers of a list, whichever URL has them."""
    listed = urls if isinstance(urls, (list, tuple)) else str(urls).split(";")
    return dict(pair for each in reversed(listed) for pair in parse_qsl(each.partition("?")[2]))


def sentinel_kwargs(
    in_url: Mapping[str, str], transport_options: Mapping[str, Any], use_ssl: object
) -> dict[str, Any]:
    """The transport option of this name, with the URL's options for the sentinels. Raises
    `ConfigError`."""
    names = {"sentinel_username": "username", "sentinel_password": "password"}
    login = {names[name]: value for name, value in in_url.items() if name in names}
    written = transport_options.get("sentinel_kwargs") or {}
    defaults = {**use_ssl, **written} if isinstance(use_ssl, Mapping) else written
    return {**written, **sentinel_arguments(in_url, defaults), **login}


def _seconds(given: dict[str, str], name: str) -> float | None:
    if name not in given:
        return None
    try:
        seconds = float(given[name])
    except ValueError:
        seconds = math.nan
    if not 0 < seconds < math.inf:
        raise ConfigError(f"broker_url: {name} must be seconds above 0, got {given[name]!r}")
    return seconds


def _protocol(text: str) -> int:
    if text not in ("2", "3"):
        raise ConfigError(f"broker_url: protocol must be 2 or 3, got {text!r}")
    return int(text)


@once
def _let_kombu_choose_protocol() -> None:
    """Patch kombu to pass on ``protocol``: it has no such option, and redis-py 8 defaults to
    RESP3."""
    if import_module("redis").VERSION < (5,) or not can_choose_protocol():
        return
    channel = import_module("kombu.transport.redis").Channel
    original = channel._connparams

    @wraps(original)
    def parameters(self: Any, *args: Any, **kwargs: Any) -> Any:
        found = original(self, *args, **kwargs)
        protocol = self.connection.client.transport_options.get("protocol")
        return {**found, "protocol": protocol} if protocol else found

    channel._connparams = parameters
