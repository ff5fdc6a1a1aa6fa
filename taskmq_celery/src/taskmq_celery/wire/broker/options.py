"""The keys that taskmq adds to ``broker_transport_options``."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from taskmq import ConfigError

__all__ = ["seconds_option"]


def seconds_option(conf: Any, name: str, default: float) -> float:
    """A positive duration. Raises `ConfigError`."""
    value = (conf.broker_transport_options or {}).get(name, default)
    with suppress(TypeError, ValueError):
        if float(value) > 0:
            return float(value)
    raise ConfigError(
        f"broker_transport_options[{name!r}] must be a positive number of seconds, got {value!r}"
    )
