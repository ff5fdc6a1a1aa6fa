"""Choose an app's `Mode`: what its broker can do, and what it sends as Celery messages."""

from __future__ import annotations

import os
from dataclasses import asdict
from functools import cache
from importlib.util import find_spec
from typing import Any
from urllib.parse import parse_qsl

from kombu.transport import TRANSPORT_ALIASES

from taskmq import ConfigError
from taskmq.base.environment import variable_value
from taskmq.base.urls import CLUSTER_SCHEMES
from taskmq_celery.celery_app import CeleryApp

from .capabilities import MESSAGE_BROKER, REDIS, REDIS_WITHOUT_LUA, STORE, Broker, Mode
from .scripting import detect, known

__all__ = [
    "Broker",
    "Mode",
    "applies_settings",
    "awaits_lua_probe",
    "broker_of",
    "connection_settings",
    "first_url",
    "has_socket_timeout",
    "is_in_process",
    "is_signed",
    "mode_of",
    "named_store",
    "names_store",
    "wire_choice",
]

CHOICES = ("auto", "celery")
REDIS_SCHEMES = frozenset({"redis", "rediss", "redis+socket", "sentinel"})
DATABASE_SCHEMES = frozenset({"postgres", "postgresql", "sqlite"})
STORE_SCHEMES = DATABASE_SCHEMES.union(
    CLUSTER_SCHEMES, {"memory", "redis+sentinel", "rediss+sentinel", "unix"}
)
"""Broker URLs that only the engine can open."""
CONNECTION_SETTINGS = (
    "broker_read_url",
    "broker_transport",
    "broker_transport_options",
    "broker_use_ssl",
    "broker_user",
    "broker_password",
    "broker_port",
    "broker_vhost",
)


def mode_of(app: CeleryApp) -> Mode:
    """The app's mode. It is chosen at first use, and again when a setting has changed.

    The first call connects to a Redis broker, to see whether it runs Lua. Raises `ConfigError`.
    """
    conf = app.conf
    url = conf.broker_write_url  # loads the settings, which may change their revision
    if conf.is_live:  # its source, such as Django's settings, may change unnoticed
        return _choose_mode(app)
    scripting, state = known(conf), (conf.broker_transport_options or {}).get("state")
    key = conf.revision, url, scripting, state, os.environ.get("TASKMQ_WIRE")
    chosen: tuple[object, Mode] | None = vars(conf).get("_mode")
    if chosen and chosen[0] == key:
        return chosen[1]
    mode = _choose_mode(app)
    # Redis may still say that it lacks Lua, and a queue with an exchange may be added at any time.
    if not (mode.has_lua_intake and (conf.task_queues or scripting == "unknown")):
        vars(conf)["_mode"] = key, mode
    return mode


def broker_of(conf: Any) -> Broker:
    """The part of the mode that needs no connection. Raises `ConfigError`.

    Redis is taken to run Lua until `mode_of` has found that it does not.
    """
    broker = _broker_of_url(conf)
    return REDIS_WITHOUT_LUA if broker is REDIS and known(conf) == "denied" else broker


def connection_settings(conf: Any, mode: Mode) -> tuple[Any, ...]:
    """The settings that a transport was opened with, as a key. It is reopened when they change."""
    if not mode.has_celery_queues and not applies_settings(conf.broker_write_url):
        return (repr(conf.broker_write_url),)
    layout = mode.has_lua_intake, mode.sends_task_messages, mode.advances_canvases_in_broker
    values = (repr(getattr(conf, name)) for name in CONNECTION_SETTINGS)
    return (repr(conf.broker_write_url), mode.has_celery_queues, *layout, *values)


def awaits_lua_probe(conf: Any) -> bool:
    """Whether the broker is a Redis that has not yet said if it runs Lua."""
    return _broker_of_url(conf) is REDIS and known(conf) == "unknown"


def _choose_mode(app: CeleryApp) -> Mode:
    conf = app.conf
    choice = wire_choice(conf)
    broker, scripting = _broker_of_url(conf), "allowed"
    if broker is REDIS:
        scripting = known(conf)
        if scripting == "unknown":
            scripting = "allowed" if conf.task_always_eager else detect(app)
        if scripting == "denied":
            broker = REDIS_WITHOUT_LUA
    if broker is STORE:
        return _mode(broker, False, False, "the broker is a job store")
    if choice == "celery":
        return _mode(broker, True, True, "taskmq_wire is 'celery'")
    if scripting != "allowed":  # workers with and without Lua can run messages
        return _mode(broker, True, True, "Redis is not known to run Lua")
    if broker is REDIS:
        need = _kombu_feature(app)
        return _mode(broker, True, bool(need), need or "Redis runs Lua and advances them itself")
    if named_store(conf) is None:
        return _mode(broker, True, True, "the broker cannot hold a job store")
    return _mode(broker, False, False, "the settings name a job store beside the broker")


@cache
def _mode(broker: Broker, tasks: bool, canvases: bool, reason: str) -> Mode:
    return Mode(
        **asdict(broker), sends_task_messages=tasks, sends_canvas_messages=canvases, reason=reason
    )


def wire_choice(conf: Any) -> str:
    """``taskmq_wire``, which the environment overrides. Raises `ConfigError`."""
    named = (variable_value(os.environ, "TASKMQ_WIRE") or "").lower()
    choice: str = named or conf.get("taskmq_wire") or "auto"
    if choice not in CHOICES:
        raise ConfigError(
            f"taskmq_wire (or TASKMQ_WIRE) must be {' or '.join(CHOICES)}, got {choice!r}. To send "
            "native jobs, name a job store with broker_url or broker_transport_options['state']"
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


def names_store(conf: Any) -> bool:
    """Whether the settings name a job store, as the broker or beside it."""
    return not _broker_of_url(conf).has_celery_queues or named_store(conf) is not None


def first_url(urls: Any) -> str:
    """The first URL of a failover list; Celery's default broker if there is none."""
    if not urls:
        return "amqp://"
    return str(urls[0] if isinstance(urls, (list, tuple)) else urls).partition(";")[0]


def applies_settings(urls: Any) -> bool:
    """Whether the ``broker_*`` settings apply. With ``?cluster=1`` the URL alone names the keys,
    and a key prefix from the settings would hide the stored jobs."""
    return first_url(urls).partition(":")[0] in CLUSTER_SCHEMES


def has_socket_timeout(conf: Any) -> bool:
    """Whether the settings limit how long a call waits for the broker's reply."""
    in_url = _query(first_url(conf.broker_write_url)).keys() & {"socket_timeout", "timeout"}
    return bool(in_url or (conf.broker_transport_options or {}).get("socket_timeout"))


def is_in_process(conf: Any) -> bool:
    """Whether the queues are in this process's memory, as in tests."""
    return first_url(conf.broker_write_url).startswith("memory")


def is_signed(conf: Any) -> bool:
    """Whether workers accept signed messages only."""
    return list(conf.accept_content or ()) == ["auth"]


def _query(url: str) -> dict[str, str]:
    return dict(parse_qsl(url.partition("?")[2])) if "?" in url else {}


def _broker_of_url(conf: Any) -> Broker:
    url = first_url(conf.broker_write_url)
    scheme = url.partition(":")[0]
    if scheme == "memory" and wire_choice(conf) == "celery":
        return MESSAGE_BROKER
    if scheme in STORE_SCHEMES:
        return STORE
    if scheme.startswith(("sqla+sqlite", "sqla+postgresql")) and not find_spec("sqlalchemy"):
        return STORE  # kombu cannot open it, and the engine can
    if (conf.broker_transport or scheme) not in REDIS_SCHEMES:
        if "://" in url and not conf.broker_transport:
            _check_scheme(scheme)
        return MESSAGE_BROKER
    # kombu's lists know none of these options: using them would mix separate deployments.
    return STORE if _query(url).keys() & {"cluster", "db", "namespace"} else REDIS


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
