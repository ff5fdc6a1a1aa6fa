"""Decide whether an app publishes Celery messages or native jobs."""

from __future__ import annotations

import os
from importlib.util import find_spec
from typing import Any, Literal, NamedTuple
from urllib.parse import parse_qsl

from kombu.transport import TRANSPORT_ALIASES

from taskmq import ConfigError
from taskmq.support.environment import variable_value
from taskmq.support.urls import CLUSTER_SCHEMES
from taskmq_celery.celery_app import CeleryApp

from .scripting import detect, known

__all__ = [
    "Wire",
    "broker_kind",
    "first_url",
    "has_socket_timeout",
    "is_plain_broker",
    "is_redis",
    "is_redis_without_lua",
    "is_signed",
    "named_store",
    "wire_choice",
    "wire_of",
]

BrokerKind = Literal["store", "redis", "kombu"]

CHOICES = ("auto", "celery", "native")
REDIS_SCHEMES = frozenset({"redis", "rediss", "redis+socket", "sentinel"})
DATABASE_SCHEMES = frozenset({"postgres", "postgresql", "sqlite"})
STORE_SCHEMES = DATABASE_SCHEMES.union(
    CLUSTER_SCHEMES, {"memory", "redis+sentinel", "rediss+sentinel", "unix"}
)
"""Broker URLs that only the engine can open."""


class Wire(NamedTuple):
    """The kind of an app's broker, and what the app publishes to it as Celery messages."""

    broker: BrokerKind
    tasks: bool
    """Single tasks and plain groups."""
    canvases: bool
    """Chains, chords, links and retries."""
    reason: str
    """The explanation that ``celery doctor`` prints."""


def wire_of(app: CeleryApp) -> Wire:
    """The mode for the app's settings. Raises `ConfigError`.

    The first call connects to a Redis broker, to see whether it runs Lua.
    """
    conf = app.conf
    choice = wire_choice(conf)
    broker, scripting = _kind_of_url(conf), "allowed"
    if broker == "redis":
        scripting = known(conf)
        if scripting == "unknown":
            scripting = "allowed" if conf.task_always_eager else detect(app)
        if scripting == "denied":
            broker = "kombu"
    if broker == "store":
        return Wire(broker, False, False, "the broker is a job store")
    if choice != "auto":
        return Wire(broker, choice == "celery", choice == "celery", f"taskmq_wire is {choice!r}")
    if scripting != "allowed":  # workers with and without Lua can run messages
        return Wire(broker, True, True, "Redis is not known to run Lua")
    if broker == "redis":
        needed = _kombu_feature(app)
        return Wire(broker, True, bool(needed), needed or "Redis runs Lua and advances them itself")
    if named_store(conf) is None:
        return Wire(broker, True, True, "the broker cannot hold a job store")
    return Wire(broker, False, False, "the settings name a job store beside the broker")


def wire_choice(conf: Any) -> str:
    """``taskmq_wire``, which the environment overrides. Raises `ConfigError`."""
    named = (variable_value(os.environ, "TASKMQ_WIRE") or "").lower()
    choice: str = named or conf.get("taskmq_wire") or "auto"
    if choice not in CHOICES:
        raise ConfigError(
            f"taskmq_wire (or TASKMQ_WIRE) must be one of {', '.join(CHOICES)}, got {choice!r}"
        )
    return choice


def named_store(conf: Any) -> str | None:
    """The job store that the settings name beside a broker: ``state``, or a ``result_backend``
    URL that only the engine can open."""
    options = conf.broker_transport_options or {}
    state = _query(first_url(conf.broker_write_url)).get("state") or options.get("state")
    if state:
        return str(state)
    backend = conf.result_backend
    if isinstance(backend, str) and backend.partition("://")[0] in DATABASE_SCHEMES:
        return backend
    return None


def first_url(urls: Any) -> str:
    """The first URL of a failover list; Celery's default broker if there is none."""
    if not urls:
        return "amqp://"
    return str(urls[0] if isinstance(urls, (list, tuple)) else urls).partition(";")[0]


def has_socket_timeout(conf: Any) -> bool:
    """Whether the settings limit how long a call waits for the broker's reply."""
    in_url = _query(first_url(conf.broker_write_url)).keys() & {"socket_timeout", "timeout"}
    return bool(in_url or (conf.broker_transport_options or {}).get("socket_timeout"))


def is_signed(conf: Any) -> bool:
    """Whether workers accept signed messages only."""
    return list(conf.accept_content or ()) == ["auth"]


def _query(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("?")[2])) if "?" in url else {}


def broker_kind(conf: Any) -> BrokerKind:
    """Whether the broker is an engine store, Redis with kombu's lists, or another kombu broker.

    Does not connect. A Redis that `wire_of` has found to run no Lua is another kombu broker.
    """
    kind = _kind_of_url(conf)
    return "kombu" if kind == "redis" and known(conf) == "denied" else kind


def is_redis(conf: Any) -> bool:
    """Whether the broker is Redis with kombu's lists, with or without Lua."""
    return _kind_of_url(conf) == "redis"


def is_redis_without_lua(conf: Any) -> bool:
    """Whether `wire_of` has found the broker to be a Redis that runs no Lua."""
    return is_redis(conf) and known(conf) == "denied"


def is_plain_broker(conf: Any) -> bool:
    """Whether the broker cannot hold a job store, as with RabbitMQ or SQS."""
    return _kind_of_url(conf) == "kombu"


def _kind_of_url(conf: Any) -> BrokerKind:
    url = first_url(conf.broker_write_url)
    scheme = url.partition(":")[0]
    if scheme == "memory" and wire_choice(conf) == "celery":
        return "kombu"
    if scheme in STORE_SCHEMES:
        return "store"
    if scheme.startswith(("sqla+sqlite", "sqla+postgresql")) and not find_spec("sqlalchemy"):
        return "store"  # kombu cannot open it, and the engine can
    if (conf.broker_transport or scheme) not in REDIS_SCHEMES:
        if "://" in url and not conf.broker_transport:
            _check_scheme(scheme)
        return "kombu"
    # kombu's lists know none of these options: using them would mix separate deployments.
    return "store" if _query(url).keys() & {"cluster", "db", "namespace"} else "redis"


def _check_scheme(scheme: str) -> None:
    if scheme.partition("+")[0] not in TRANSPORT_ALIASES and "." not in scheme:
        known = ", ".join(sorted({*TRANSPORT_ALIASES, *STORE_SCHEMES}, key=str.lower))
        raise ConfigError(f"broker {scheme}:// is not supported: set broker_url to one of {known}")


def _kombu_feature(app: CeleryApp) -> str | None:
    """Describe a feature in use that a native workflow would bypass."""
    conf = app.conf
    if conf.task_serializer == "auth":
        return "messages are signed"
    if conf.broker_read_url != conf.broker_write_url:
        return "the broker's read and write URLs differ"
    if conf.task_queues:
        queues = list(app.amqp.queues.values())
        has_exchange = any(queue.bindings or queue.exchange.type != "direct" for queue in queues)
    else:
        has_exchange = conf.task_default_exchange_type != "direct"
    return "an exchange routes tasks to queues" if has_exchange else None
