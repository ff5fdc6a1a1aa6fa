"""The settings that turn off something that taskmq does by default and Celery does not."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Literal, Protocol

from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.environment import variable_value
from taskmq.config import BOOLEANS
from taskmq.errors import ConfigError

__all__ = ["is_exclusive", "is_on"]

Switch = Literal[
    "taskmq_history",
    "taskmq_keep_unknown_tasks",
    "taskmq_kill_after_terminate",
    "taskmq_share_beat_runs",
    "taskmq_store_revocations",
]


class Conf(Protocol):
    """The part of ``app.conf`` that tells a setting from its default."""

    def get(self, key: str, /) -> object: ...

    def value_set_for(self, key: str, /) -> bool: ...


def is_exclusive(conf: Conf, name: str, *, durable: bool) -> bool:
    """Whether a control or event queue is exclusive. ``name`` is its setting; the default yields to
    a durable queue."""
    if conf.value_set_for(name):
        return bool(conf.get(name))
    return bool(conf.get(name)) and not (durable or follows_5_6(conf, Choice.SHARED_CONTROL_QUEUES))


def is_on(conf: Mapping[str, object], name: Switch) -> bool:
    """The variable of the same name in upper case comes first. Raises `ConfigError`."""
    value = variable_value(os.environ, name.upper()) or conf.get(name, True)
    if not isinstance(value, str):
        return bool(value)
    if value.lower() not in BOOLEANS:
        raise ConfigError(f"{name} must be true or false, got {value!r}")
    return BOOLEANS[value.lower()]
