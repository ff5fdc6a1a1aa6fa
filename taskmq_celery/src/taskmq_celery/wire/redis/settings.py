"""Configure the engine's Redis store from an app's kombu connection."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from itertools import islice
from typing import Any
from urllib.parse import parse_qsl

from kombu.utils.imports import symbol_by_name
from kombu.utils.url import url_to_parts

from taskmq import ConfigError
from taskmq.transports.redis.lists.keys import Lists
from taskmq.transports.redis.options import (
    PORT,
    SENTINEL_PORT,
    Options,
    batch_limit,
    lua_option,
    replica_count,
)
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.engine_config import failure_ttl, result_ttl
from taskmq_celery.wire.mode import first_url, mode_of
from taskmq_celery.wire.placeholder import JOB_PLACEHOLDER, PLACEHOLDER, PLACEHOLDER_TAG
from taskmq_celery.wire.priorities import DEFAULT_STEPS

__all__ = [
    "OWNERS",
    "connection_options",
    "layout_of",
    "list_layout",
    "options_of",
    "store_options",
]

OWNERS = "taskmq.claims"
"""The key under which workers without Lua register; see claims.py."""
SEPARATOR = "\x06\x16"
DRIVER_OPTIONS = ("client_name", "socket_keepalive", "socket_keepalive_options")
"""Transport options that redis-py takes under the same name."""
STRATEGY_SAMPLE = 100
"""How many items of a failover strategy are read, since it is an infinite iterator."""


def list_layout(app: CeleryApp) -> Lists:
    """The lists in which kombu keeps the app's queues. Raises `ConfigError`."""
    mode, options = mode_of(app), app.conf.broker_transport_options or {}
    return layout_of(app.conf, options, counts_steps=not mode.sends_canvas_messages)


def layout_of(conf: Any, options: Mapping[str, Any], *, counts_steps: bool) -> Lists:
    """The lists of a connection with these transport options. Raises `ConfigError`."""
    steps = tuple(options.get("priority_steps", DEFAULT_STEPS))
    separator = options.get("sep", SEPARATOR)
    if not steps or list(steps) != sorted(set(steps)):
        raise ConfigError(
            f"broker_transport_options: priority_steps must ascend, like [0, 3, 6, 9]; got {steps}"
        )
    prefix = options.get("global_keyprefix") or ""
    unacked = prefix + options.get("unacked_key", "unacked")
    return Lists(
        prefix=prefix,
        steps=steps,
        suffixes=[f"{separator}{step}" if step else "" for step in steps],
        in_order=options.get("queue_order_strategy") in ("priority", "sorted"),
        counts_steps=counts_steps,
        placeholder=PLACEHOLDER,
        job_placeholder=JOB_PLACEHOLDER,
        placeholder_tag=f'"{PLACEHOLDER_TAG}"',
        unacked=unacked if options.get("ack_emulation", True) else None,
        result_ttl=result_ttl(conf.result_expires),
    )


def store_options(app: CeleryApp) -> Options:
    """The server that the app's workers consume from, as kombu reads the settings.

    Raises `ConfigError`.
    """
    try:
        connection = app.connection_for_read()
        first = _server(app.conf, connection)
        others = [_server(app.conf, app.connection_for_read(url)) for url in _others(connection)]
    except ValueError as error:
        raise ConfigError(f"broker_url is not a valid Redis URL: {error}") from None
    return _with_others(connection, first, others)


def options_of(conf: Any, connection: Any) -> Options:
    """The server of a kombu connection that need not be the app's. Raises `ConfigError`."""
    shared = {"transport_options": connection.transport_options, "ssl": connection.ssl}
    others = [_server(conf, type(connection)(url, **shared)) for url in _others(connection)]
    return _with_others(connection, _server(conf, connection), others)


def _with_others(connection: Any, first: Options, others: list[Options]) -> Options:
    """Add the failover servers, or the sentinels."""
    if connection.transport_cls != "sentinel":
        return replace(first, alternates=tuple(others))
    options = connection.transport_options
    if not options.get("master_name"):
        raise ConfigError(
            "a sentinel:// broker needs the name of its master: "
            "broker_transport_options={'master_name': 'mymaster'}"
        )
    return replace(
        first,
        addresses=tuple(each.addresses[0] for each in (first, *others)),
        service=options["master_name"],
        sentinel_driver=dict(options.get("sentinel_kwargs") or {}),
        min_other_sentinels=options.get("min_other_sentinels", 0),
    )


def _others(connection: Any) -> list[str]:
    """The URLs to try after the first, in the order of ``broker_failover_strategy``."""
    urls = list(connection.alt)
    if len(urls) < 2 or connection.transport_cls == "sentinel":
        return urls[1:]
    # kombu also skips the strategy's first choice.
    choices = islice(connection.failover_strategy(list(urls)), 1, STRATEGY_SAMPLE)
    return [url for url in dict.fromkeys(choices) if url != urls[0]]


def connection_options(app: CeleryApp, connection: Any) -> Options:
    """The server of one kombu connection, which may have failed over. Raises `ConfigError`."""
    is_sentinel = connection.transport_cls == "sentinel"
    return store_options(app) if is_sentinel else _server(app.conf, connection)


def _server(conf: Any, connection: Any) -> Options:
    in_url = dict(parse_qsl(first_url(conf.broker_read_url).partition("?")[2]))
    options = {**connection.transport_options, **in_url}
    host, database = connection.hostname or "127.0.0.1", connection.virtual_host
    username, password, socket_path = connection.userid, connection.password, None
    driver = {name: options[name] for name in DRIVER_OPTIONS if options.get(name) is not None}
    if host.startswith("socket://"):
        parts = url_to_parts(host)
        username, password, socket_path = parts.username, parts.password, f"/{parts.path}"
        database, driver = parts.query.get("virtual_host", database), {}
    if provider := getattr(connection, "credential_provider", None):
        is_name = isinstance(provider, str)
        driver["credential_provider"] = symbol_by_name(provider)() if is_name else provider
        username = password = None
    port = connection.port or (SENTINEL_PORT if connection.transport_cls == "sentinel" else PORT)
    connect_timeout = options.get("socket_connect_timeout") or connection.connect_timeout
    return Options(
        addresses=((host, int(port)),),
        unix_socket=socket_path,
        db=int(str(database or "").strip("/") or 0),
        username=username,
        password=password,
        tls=bool(connection.ssl),
        driver={**driver, **(connection.ssl or {})},
        key_prefix=options.get("global_keyprefix") or "",
        timeout=float(options.get("socket_timeout") or in_url.get("timeout") or Options.timeout),
        connect_timeout=float(connect_timeout or Options.connect_timeout),
        protocol=int(in_url.get("protocol", 2)),
        failure_ttl=failure_ttl(conf),
        max_batch=batch_limit(options.get("max_batch"), "broker_transport_options"),
        min_replicas=replica_count(options.get("min_replicas"), "broker_transport_options"),
        lua=lua_option(options.get("lua"), "broker_url or broker_transport_options"),
    )
