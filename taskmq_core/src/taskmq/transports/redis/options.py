"""Parse Redis URLs."""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field, replace
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

from taskmq.base.drivers.redis_tls import sentinel_arguments, tls_value
from taskmq.base.durations import parse_duration
from taskmq.base.urls import (
    NEXT_NODE,
    REDIS_OPTIONS,
    REDIS_TLS_OPTIONS,
    rename_prefix,
    without_passwords,
)
from taskmq.base.validation import nearest
from taskmq.errors import ConfigError

__all__ = [
    "SCHEMES",
    "Address",
    "Options",
    "batch_limit",
    "lua_option",
    "parse",
    "replica_count",
]

SCHEMES = ("redis", "rediss", "unix", "redis+sentinel", "rediss+sentinel")
PORT, SENTINEL_PORT = 6379, 26379
EXAMPLE = "redis://localhost:6379/0"
SENTINEL_EXAMPLE = "redis+sentinel://host1:26379,host2:26379/mymaster/0"
NAMESPACE = re.compile(r"[A-Za-z0-9_.:-]{1,100}")
LUA_VALUES: dict[str, bool | None] = {
    "auto": None,
    **dict.fromkeys(("on", "1", "true"), True),
    **dict.fromkeys(("off", "0", "false"), False),
}

Address = tuple[str, int]


@dataclass(frozen=True)
class Options:
    """Where the store is and how it is reached."""

    addresses: tuple[Address, ...] = (("localhost", PORT),)
    """The server; the known nodes of a cluster; or the sentinels."""
    unix_socket: str | None = None
    service: str | None = None
    """The service name that the sentinels monitor."""
    cluster: bool = False
    tls: bool = False
    db: int = 0
    username: str | None = None
    password: str | None = field(default=None, repr=False)
    sentinel_username: str | None = None
    sentinel_password: str | None = field(default=None, repr=False)
    namespace: str = "taskmq"
    """The prefix of every key. Applications that share a server each use their own."""
    connect_timeout: float = 2.0
    timeout: float = 5.0
    """How long to wait for an answer, in seconds."""
    protocol: int = 3
    tls_options: dict[str, str] = field(default_factory=dict, repr=False)
    key_prefix: str = ""
    """Comes before the namespace, for servers whose ACL allows only some keys."""
    failure_ttl: float | None = None
    """Seconds after which a dead letter with the reason ``error`` is deleted; ``None``: never."""
    max_batch: int | None = None
    """The most jobs and dependencies, added up, that one script may store."""
    alternates: tuple[Options, ...] = ()
    """Servers to fail over to, in order."""
    driver: dict[str, Any] = field(default_factory=dict, repr=False)
    """Further arguments for redis-py's connections."""
    sentinel_driver: dict[str, Any] = field(default_factory=dict, repr=False)
    min_other_sentinels: int = 0
    lua: bool | None = None
    """Whether to use Lua scripts or ``WATCH``/``MULTI``; ``None``: detect it on first use."""
    min_replicas: int | None = None
    """How many replicas must have a job before its submit returns; ``None``: those that work."""
    credential_provider: str | None = None
    """The import path of a class that gives each new connection its login."""

    @property
    def prefix(self) -> str:
        """The start of every key of the store."""
        return f"{self.key_prefix}{{{self.namespace}}}:"

    @property
    def where(self) -> str:
        """The server's address for messages, without a password."""
        if self.unix_socket is not None:
            return f"Redis at {self.unix_socket}"
        places = ",".join(f"{host}:{port}" for host, port in self.addresses)
        if self.service is not None:
            return f"Redis {self.service!r} of the sentinels at {places}"
        return f"Redis {'Cluster ' if self.cluster else ''}at {places}"


def parse(url: str) -> Options:
    """Read a URL. Raises `ConfigError` that says what to write instead.

    >>> parse("redis://localhost/2?namespace=shop").namespace
    'shop'
    """
    nodes = [each.partition("?") for each in NEXT_NODE.split(url)]
    if len(nodes) == 1:
        return _parse_one(url)
    query = "&".join(filter(None, (query for _, _, query in nodes)))
    first, *others = servers = [_parse_one(f"{address}?{query}") for address, _, _ in nodes]
    if any(each.cluster or each.service for each in servers):
        raise ConfigError(f"{_shown(url)}: separate sentinels or a cluster's nodes with commas")
    return replace(first, alternates=tuple(others))


def _parse_one(url: str) -> Options:
    scheme, _, _ = url.partition("://")
    if scheme not in SCHEMES:
        raise ConfigError(f"{_shown(url)}: not a Redis URL; write e.g. {EXAMPLE}")
    parts = urlsplit(url)
    given = _options(url, parts.query)
    is_sentinel, is_unix = scheme.endswith("+sentinel"), scheme == "unix"
    cluster = _flag(url, given, "cluster")
    if cluster and (is_sentinel or is_unix):
        raise ConfigError(f"{_shown(url)}: cluster=1 requires redis:// or rediss://")
    login, _, places = parts.netloc.rpartition("@")
    username, _, password = login.partition(":")
    path = unquote(parts.path)
    service, _, database = path.strip("/").partition("/") if is_sentinel else ("", "", path)
    if is_sentinel and not service:
        raise ConfigError(f"{_shown(url)} names no service; write {SENTINEL_EXAMPLE}")
    if is_unix and not path.strip("/"):
        raise ConfigError(f"{_shown(url)} names no socket; write unix:///run/redis.sock")
    options = Options(
        addresses=_addresses(url, places, SENTINEL_PORT if is_sentinel else PORT),
        unix_socket=path if is_unix else None,
        service=service or None,
        cluster=cluster,
        tls=scheme.startswith("rediss"),
        db=_db(url, given.get("db") or ("" if is_unix else database.strip("/"))),
        username=unquote(username) or None,
        password=unquote(password) or None,
        sentinel_username=given.get("sentinel_username"),
        sentinel_password=given.get("sentinel_password"),
        sentinel_driver=sentinel_arguments(given),
        namespace=_namespace(url, given.get("namespace", Options.namespace)),
        connect_timeout=_seconds(url, given, "connect_timeout", Options.connect_timeout),
        timeout=_seconds(url, given, "timeout", Options.timeout),
        key_prefix=given.get("key_prefix", ""),
        failure_ttl=_seconds(url, given, "failure_ttl", 0, 10**9)
        if "failure_ttl" in given
        else None,
        max_batch=batch_limit(given.get("max_batch"), _shown(url)),
        min_replicas=replica_count(given.get("min_replicas"), _shown(url)),
        credential_provider=given.get("credential_provider"),
        driver={"client_name": given["client_name"]} if given.get("client_name") else {},
        lua=lua_option(given.get("lua"), _shown(url)),
        protocol=_protocol(url, given.get("protocol", "3")),
        tls_options={
            name: tls_value(name, given[name]) for name in REDIS_TLS_OPTIONS if name in given
        },
    )
    if cluster and options.db:
        raise ConfigError(f"{_shown(url)}: a cluster has database 0 only")
    if options.tls_options and not options.tls:
        raise ConfigError(f"{_shown(url)}: {', '.join(options.tls_options)} need rediss://")
    return options


def batch_limit(value: object, source: str) -> int | None:
    """The option ``max_batch`` as ``source`` gives it. Raises `ConfigError`."""
    if value is None:
        return None
    digits = str(value).replace("_", "").replace(",", "")
    if not digits.isascii() or not digits.isdigit() or int(digits) < 1:
        raise ConfigError(f"{source}: max_batch must be a whole number above 0, got {value!r}")
    return int(digits)


def replica_count(value: object, source: str) -> int | None:
    """The option ``min_replicas`` as ``source`` gives it. Raises `ConfigError`."""
    if value is None:
        return None
    digits = str(value)
    if not digits.isascii() or not digits.isdigit():
        raise ConfigError(
            f"{source}: min_replicas must be a number of replicas, or 0 for off, got {value!r}"
        )
    return int(digits)


def lua_option(value: object, source: str) -> bool | None:
    """The option ``lua`` as ``source`` gives it; ``None`` means detect. Raises `ConfigError`."""
    text = "auto" if value is None else str(value).lower()
    if text not in LUA_VALUES:
        raise ConfigError(f"{source}: lua must be on, off or auto, got {value!r}")
    return LUA_VALUES[text]


def _shown(url: str) -> str:
    """The URL without its passwords."""
    return repr(without_passwords(url))


def _options(url: str, query: str) -> dict[str, str]:
    given = dict(parse_qsl(query, keep_blank_values=True))
    rename_prefix(given, "namespace")
    for name in given:
        if name not in REDIS_OPTIONS:
            raise ConfigError(
                f"{_shown(url)}: unknown option {name!r}{nearest(name, REDIS_OPTIONS)} "
                f"(available: {', '.join(REDIS_OPTIONS)})"
            )
    return given


def _addresses(url: str, places: str, port: int) -> tuple[Address, ...]:
    try:
        split = [urlsplit(f"//{place}") for place in places.split(",")]
        return tuple((each.hostname or "localhost", each.port or port) for each in split)
    except ValueError as error:
        raise ConfigError(f"{_shown(url)}: {error}; write e.g. {EXAMPLE}") from None


def _db(url: str, text: str) -> int:
    text = text or "0"
    if not text.isascii() or not text.isdigit():
        raise ConfigError(f"{_shown(url)}: the database must be a number, got {text!r}")
    return int(text)


def _namespace(url: str, text: str) -> str:
    if not NAMESPACE.fullmatch(text):
        raise ConfigError(
            f"{_shown(url)}: namespace must be 1 to 100 letters, digits, '_', '-', '.' or ':', "
            f"got {text!r}"
        )
    return text


def _flag(url: str, given: dict[str, str], name: str) -> bool:
    text = given.get(name, "0").lower()
    if text not in ("0", "1", "false", "true"):
        raise ConfigError(f"{_shown(url)}: {name} must be 0 or 1, got {text!r}")
    return text in ("1", "true")


def _seconds(url: str, given: dict[str, str], name: str, default: float, most: int = 3600) -> float:
    try:
        seconds = parse_duration(given[name]) if name in given else float(default)
    except ValueError:
        seconds = math.nan
    if not 0 < seconds <= most:
        raise ConfigError(
            f"{_shown(url)}: {name} must be more than 0 and at most {most} seconds, "
            f"got {given[name]!r}"
        )
    return seconds


def _protocol(url: str, text: str) -> int:
    if text not in ("2", "3"):
        raise ConfigError(f"{_shown(url)}: protocol must be 2 or 3, got {text!r}")
    return int(text)
