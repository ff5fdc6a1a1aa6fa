"""Read store URLs as people write them, and show them without passwords."""

from __future__ import annotations

import re
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from taskmq.errors import ConfigError

__all__ = [
    "AMQP_OPTIONS",
    "CLUSTER_SCHEMES",
    "NEXT_NODE",
    "REDIS_OPTIONS",
    "REDIS_TLS_OPTIONS",
    "normalized",
    "rename_prefix",
    "sqlite_path",
    "with_escaped_password",
    "without_passwords",
]

SCHEME_ALIASES = {
    "postgresql+asyncpg": "postgresql",
    "postgresql+psycopg": "postgresql",
    "postgresql+psycopg2": "postgresql",
    "sqlite+aiosqlite": "sqlite",
    "sqlite+pysqlite": "sqlite",
    "valkey": "redis",
    "valkeys": "rediss",
}
REDIS_TLS_OPTIONS = (
    *("ssl_ca_certs", "ssl_ca_path", "ssl_ca_data", "ssl_certfile", "ssl_keyfile"),
    *("ssl_password", "ssl_ciphers", "ssl_cert_reqs", "ssl_check_hostname"),
)
REDIS_OPTIONS = (
    *("namespace", "key_prefix", "failure_ttl", "max_batch", "min_replicas", "db", "cluster"),
    *("lua", "connect_timeout", "timeout", "protocol", "client_name", "credential_provider"),
    *("sentinel_username", "sentinel_password", "sentinel_ssl", *REDIS_TLS_OPTIONS),
    *(f"sentinel_{name}" for name in REDIS_TLS_OPTIONS),
)
AMQP_OPTIONS = (
    *("state", "namespace", "queue_type", "max_priority", "queue_expires", "publish_timeout"),
    *("connect_timeout", "heartbeat", "patience", "without_broker", "ca", "cert", "key"),
)
"""The options of the engine's URLs. A converted app needs them without importing a driver."""
CLUSTER_SCHEMES = frozenset({"rediscluster", "redisscluster", "redis+cluster", "rediss+cluster"})
"""Schemes that stand for a Redis URL with ``cluster=1``."""
NEXT_NODE = re.compile(r";(?=[\w+]+://)")
LOGIN = re.compile(r"(?<=://)([^:/?#\[]*):")
"""Matches up to the colon after a user name or a host."""
PORTS_THEN_QUERY = re.compile(r"\d+(?:,[^/?#@]*)?(?:/[^?#@]*)?(?:[?;]|$)")
LAST_HOST = re.compile(r"[^?]*@|.*?@", re.DOTALL)
"""Matches up to the last @ before the query, or the first @ if the password has a question mark."""
IN_NESTED_URL = re.compile(r"(?<=%3A%2F%2F)([^&\s]*?)%3A[^&\s]*?(?=%40)", re.IGNORECASE)
OPTIONS = re.compile(r"((?:^|[?&;])[^=&]*(?:password|secret|token)[^=&]*=)[^&;\s]*", re.IGNORECASE)
STRAY_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")


def _password_at(url: str, start: int) -> tuple[int, int] | None:
    """Where the first password after ``start`` is. It may hold unescaped ``@``, ``/``, ``#``."""
    for login in LOGIN.finditer(url, start):
        begin = login.end()
        if PORTS_THEN_QUERY.match(url, begin):
            continue
        # In a failover list, the next URL has a password of its own.
        following = re.compile(r";[\w+]+://").search(url, begin)
        found = LAST_HOST.match(url, begin, following.start() if following else len(url))
        if found:
            return begin, found.end() - 1
    return None


def normalized(url: str) -> str:
    """The URL without blanks or quotes around it, with the usual name of its scheme in lower case,
    and with its password percent-encoded.

    >>> normalized(" Valkey://:p#ss@host/0 ")
    'redis://:p%23ss@host/0'
    >>> normalized("rediscluster://one:7000;rediscluster://two:7000")
    'redis://one:7000,two:7000?cluster=1'
    """
    url = url.strip()
    if len(url) > 1 and url[0] == url[-1] and url[0] in "'\"":  # from an env file
        url = url[1:-1]
    scheme, separator, rest = url.partition("://")
    if not separator:
        return url
    if scheme.lower() in CLUSTER_SCHEMES:
        return _cluster_url(url)
    return with_escaped_password(f"{SCHEME_ALIASES.get(scheme.lower(), scheme.lower())}://{rest}")


def with_escaped_password(url: str) -> str:
    """The URL with its password percent-encoded, if it is not yet."""
    begin, end = _password_at(url, 0) or (0, 0)
    if url.count("://", 0, begin) != 1:  # no password, or one in a URL nested in the options
        return url
    password = quote(STRAY_PERCENT.sub("%25", url[begin:end]), safe="%")
    return url[:begin] + password + url[end:]


def _cluster_url(url: str) -> str:
    """Merge one URL, or a list separated by semicolons, into a Redis URL with ``cluster=1``."""
    hosts, scheme, login, path, query = [], "redis", "", "", ""
    for each in NEXT_NODE.split(url.rstrip(";")):
        name, _, rest = each.partition("://")
        if name.lower().startswith("rediss"):
            scheme = "rediss"
        parts = urlsplit(normalized(f"redis://{rest}"))
        given, at, host = parts.netloc.rpartition("@")
        hosts.append(host.replace(";", ","))
        login, path, query = login or given + at, path or parts.path, query or parts.query
    if any(name.startswith("ssl_") for name, _ in parse_qsl(query)):
        scheme = "rediss"
    return f"{scheme}://{login}{','.join(hosts)}{path}?{query}{'&' if query else ''}cluster=1"


def without_passwords(url: str, mask: str = "***") -> str:
    """The URL with ``mask`` in place of every password: before a host, in options, and in nested
    URLs.

    >>> without_passwords("redis://ann:secret@host/0")
    'redis://ann:***@host/0'
    """
    start = 0
    while (found := _password_at(url, start)) is not None:
        start = found[0]
        url = f"{url[:start]}{mask}{url[found[1] :]}"
    if "://" not in url:  # a URL that lacks its scheme
        url = re.sub(r":[^@]*@(?:.*@)?", f":{mask}@", url, count=1)
    return OPTIONS.sub(rf"\1{mask}", IN_NESTED_URL.sub(rf"\1:{mask}", url))


def rename_prefix(options: dict[str, str], name: str) -> None:
    """Turn the URL option ``prefix``, which every server store accepts, into the store's own."""
    if "prefix" in options:
        prefix = options.pop("prefix")
        if options.setdefault(name, prefix) != prefix:
            raise ConfigError(f"the URL options prefix and {name} mean the same: pass only one")


def sqlite_path(url: str) -> str:
    """The file that a ``sqlite://`` URL names.

    >>> sqlite_path("sqlite:///my%20shop.db?create=off")
    'my shop.db'
    """
    return unquote(url.partition("://")[2].partition("?")[0][1:])
