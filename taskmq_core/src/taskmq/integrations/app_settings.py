"""Read an app's settings from a dict in a framework's configuration."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from taskmq import Config, ConfigError
from taskmq.base.name_advice import advice
from taskmq.base.validation import nearest
from taskmq.config import QueueConfig
from taskmq.jobs.routes import check_router
from taskmq.schedule import Schedule
from taskmq.tasks.routing import Router

__all__ = ["AppSettings", "config_fields", "lowercase_keys", "read_settings"]

APP_KEYS = ("include", "router", "schedules")


@dataclass(frozen=True)
class AppSettings:
    """The validated settings of one app."""

    config: Config
    include: tuple[str, ...]
    router: Router | None
    schedules: tuple[Schedule, ...]


def read_settings(given: object, where: str) -> AppSettings:
    """Validate ``given``: the fields of `Config`, ``include``, ``router`` and ``schedules``.

    Keys may be in upper or lower case. ``TASKMQ_…`` variables fill in the missing fields. Raises
    `ConfigError` with a message that starts with ``where``.
    """
    values = lowercase_keys(given, [*_fields(Config), *APP_KEYS], where)
    try:
        return _settings(values)
    except ConfigError as error:
        raise ConfigError(f"{where}: {error}") from None


def config_fields(given: object, where: str) -> dict[str, Any]:
    """Read some fields of `Config`, written as for `read_settings`. Raises `ConfigError`."""
    return _with_queues(lowercase_keys(given, _fields(Config), where))


def lowercase_keys(given: object, known: Collection[str], where: str) -> dict[str, Any]:
    """Return a copy with lowercase keys. Raises `ConfigError` for an unknown or repeated key."""
    if not isinstance(given, Mapping):
        raise ConfigError(f"{where} must be a dict, got {type(given).__name__}")
    values: dict[str, Any] = {}
    for key, value in given.items():
        name = str(key).lower()
        if name not in known:
            hint = advice("setting", str(key)) if "transport" in known else ""
            hint = hint or nearest(name.upper(), [each.upper() for each in known])
            raise ConfigError(f"{where} has an unknown key {key!r}{hint}")
        if name in values:
            raise ConfigError(f"{where} sets {name.upper()!r} twice: remove one")
        values[name] = value
    return values


def _settings(values: dict[str, Any]) -> AppSettings:
    include = _items(values.pop("include", ()), "INCLUDE", str, "module names")
    schedules = _items(values.pop("schedules", ()), "SCHEDULES", Schedule, "cron() or every()")
    router = values.pop("router", None)
    if router is not None:
        check_router("ROUTER", router)
    config = Config.from_env(**_with_queues(values))
    if not (config.transport or config.eager):
        raise ConfigError("TRANSPORT is missing: set it to a URL such as 'sqlite:///jobs.db'")
    return AppSettings(config, include, router, schedules)


def _items(given: object, key: str, kind: type, described: str) -> tuple[Any, ...]:
    if not isinstance(given, (list, tuple)) or not all(isinstance(each, kind) for each in given):
        raise ConfigError(f"{key} must be a list of {described}, got {given!r}")
    return tuple(given)


def _with_queues(values: dict[str, Any]) -> dict[str, Any]:
    if isinstance(values.get("queues"), Mapping):
        values["queues"] = {name: _queue(name, each) for name, each in values["queues"].items()}
    return values


def _queue(name: str, given: object) -> QueueConfig:
    if isinstance(given, QueueConfig):
        return given
    return QueueConfig(**lowercase_keys(given, _fields(QueueConfig), f"QUEUES[{name!r}]"))


def _fields(kind: Any) -> list[str]:
    return [field.name for field in dataclasses.fields(kind)]
