"""How often an idle worker may send commands to a Redis broker.

Celery's worker sends one command per ``polling_interval``. These intervals add up to no more.
"""

from __future__ import annotations

from typing import Any

from taskmq import ConfigError

__all__ = ["check_interval", "idle_interval", "polling_interval"]


def polling_interval(conf: Any) -> float | None:
    """The transport option in seconds, if it is set. Raises `ConfigError`."""
    value = (conf.broker_transport_options or {}).get("polling_interval")
    try:
        seconds = float(value or 0)
    except (TypeError, ValueError):
        seconds = -1.0
    if not seconds >= 0:
        raise ConfigError(
            f"broker_transport_options: polling_interval must be a number of seconds, got {value!r}"
        )
    return seconds or None


def check_interval(conf: Any) -> float:
    """Seconds of silence after which a connection that waits for messages is tested."""
    return max(10.0, 3 * (polling_interval(conf) or 0))


def idle_interval(conf: Any) -> float:
    """Seconds between two rounds of maintenance and heartbeats of a worker that nothing wakes."""
    return min(max(100.0, 30 * (polling_interval(conf) or 0)), 3600.0)
