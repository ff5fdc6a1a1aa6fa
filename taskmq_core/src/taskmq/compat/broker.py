"""Build the URL of a converted app's store from Celery's broker settings."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

from taskmq.base.celery.urls import redis_address, sentinel_url, with_settings
from taskmq.base.urls import AMQP_OPTIONS, CLUSTER_SCHEMES, NEXT_NODE, REDIS_OPTIONS, normalized
from taskmq.base.warn_once import warn_once
from taskmq.errors import ConfigError

from .settings import CelerySettings

__all__ = ["NO_BROKER", "reverses_priorities", "store_url"]

NO_BROKER = "none://"
"""The URL of an app whose settings name no broker yet."""
REDIS = {"redis": "redis", "rediss": "rediss", "redis+socket": "unix"}
RABBITMQ = {"amqp": "amqp", "amqps": "amqps", "librabbitmq": "amqp", "pyamqp": "amqp"}
ENGINE_OPTIONS = frozenset({"cluster", "db", "namespace"})
"""A Redis URL with one of these is the engine's own. Celery's other settings do not change it."""
TLS_FILES = {"ca_certs": "ca", "certfile": "cert", "keyfile": "key"}


def store_url(conf: CelerySettings) -> str:
    """Raises `ConfigError`. A URL that names no store is refused only when it is opened, so that
    tests which never submit a job can run."""
    url, options = _broker(conf), conf.broker_transport_options or {}
    scheme, _, rest = url.partition("://")
    if _broker(conf, "broker_read_url") != url:
        raise ConfigError("broker_read_url: a store is read and written through one URL")
    if scheme == "sentinel":
        if not options.get("master_name"):
            raise ConfigError("broker_transport_options: add the master_name of the sentinels")
        merged = sentinel_url(url, options["master_name"], options.get("sentinel_kwargs"))
        return _redis_url(merged, options, conf.broker_use_ssl)
    if scheme in CLUSTER_SCHEMES:
        scheme, _, rest = normalized(url).partition("://")
        return with_settings(f"{scheme}://{redis_address(rest)}", options, conf.broker_use_ssl)
    if scheme in REDIS:
        nodes = [each.partition("://") for each in NEXT_NODE.split(url)]
        urls = [f"{REDIS.get(kind, kind)}://{redis_address(place)}" for kind, _, place in nodes]
        if not _is_engine_url(url):
            urls = [_redis_url(each, options, conf.broker_use_ssl) for each in urls]
        return ";".join(urls)
    if scheme == "memory":  # as in kombu, its address means nothing
        return "memory://"
    if scheme in RABBITMQ:
        return _rabbitmq_url(url, options.get("state"), conf.broker_use_ssl)
    if scheme.removeprefix("sqla+") == "sqlite":
        return f"sqlite://{unquote(rest)}"
    return url.removeprefix("sqla+")


def reverses_priorities(conf: CelerySettings) -> bool:
    """Whether priority 0 ran first, as it does in Celery's lists on Redis."""
    url = _broker(conf)
    return url.partition("://")[0] in (*REDIS, "sentinel") and not _is_engine_url(url)


def _broker(conf: CelerySettings, name: str = "broker_write_url") -> str:
    urls = conf[name]
    if not urls and conf.broker_host:
        urls = f"{conf.given('broker_transport') or 'amqp'}://{conf.broker_host}"
    nodes = urls if isinstance(urls, list | tuple) else str(urls or NO_BROKER).split(";")
    return ";".join(_completed(str(each), conf) for each in nodes if each)


def _completed(url: str, conf: CelerySettings) -> str:
    """Add the parts that the URL lacks and that settings such as ``broker_password`` give."""
    url = url if "://" in url else f"{url.rstrip(':/')}://"
    given = (conf.broker_user, conf.broker_password, conf.broker_port, conf.broker_vhost)
    if not any(given) or url.partition("://")[0] not in ("redis", "rediss", *RABBITMQ):
        return url
    user, password, port, path = (quote(str(each or ""), safe="") for each in given)
    parts = urlsplit(normalized(url))
    user, password = parts.username or user, parts.password or password
    host = parts.netloc.rpartition("@")[2] or "localhost"
    if port and not parts.port:
        host = f"{host}:{port}"
    login = f"{user}:{password}@" if user or password else ""
    path = parts.path if parts.path[1:] else f"/{path}"
    return parts._replace(netloc=login + host, path=path).geturl()


def _query(url: str) -> dict[str, str]:
    return dict(parse_qsl(NEXT_NODE.split(url)[0].partition("?")[2]))


def _applied(given: Mapping[str, str], known: Collection[str]) -> dict[str, str]:
    """Without the options that the ``celery`` package accepts, and that do nothing here. One for
    TLS stays, so that the store refuses it."""
    kept = {
        name: value
        for name, value in given.items()
        if name in known or name == "prefix" or name.startswith(("ssl_", "sentinel_ssl"))
    }
    for name in given.keys() - kept.keys():
        warn_once("broker option", name, f"broker_url: the option {name!r} has no effect")
    return kept


def _redis_url(url: str, transport_options: Mapping[str, Any], use_ssl: object) -> str:
    address, given = url.partition("?")[0], _applied(_query(url), REDIS_OPTIONS)
    has_tls_options = any(name.startswith("ssl_") for name in given)  # kombu then uses TLS
    url = f"{address}?{urlencode(given)}" if given else address
    return with_settings(url, transport_options, use_ssl or has_tls_options)


def _is_engine_url(url: str) -> bool:
    return not ENGINE_OPTIONS.isdisjoint(_query(url))


def _rabbitmq_url(url: str, state: str | None, use_ssl: object) -> str:
    nodes, query = [], {"state": state} if state else {}
    if isinstance(use_ssl, Mapping):
        query |= {option: use_ssl[name] for name, option in TLS_FILES.items() if use_ssl.get(name)}
    for each in url.rstrip(";").split(";"):
        scheme, _, rest = each.partition("://")
        given = _query(rest)
        if (method := given.pop("login_method", "PLAIN")) not in ("PLAIN", "AMQPLAIN"):
            raise ConfigError(f"broker_url: log in with a password, not with login_method={method}")
        uses_tls = given.pop("ssl", None) or use_ssl
        scheme = "amqps" if uses_tls else RABBITMQ.get(scheme, scheme)
        nodes.append(f"{scheme}://{rest.partition('?')[0] or 'localhost'}")
        query |= _applied(given, AMQP_OPTIONS)
    return ";".join(nodes) + (f"?{urlencode(query)}" if query else "")
