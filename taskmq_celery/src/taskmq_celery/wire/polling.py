"""A worker's lease, and how often it may send commands to a Redis broker while idle.

Celery's worker sends one command per ``polling_interval``. These intervals are chosen so that their
combined rate is no higher.
"""

from __future__ import annotations

import os
from typing import Any

from taskmq import ConfigError
from taskmq.base.environment import variable_value

__all__ = ["check_interval", "idle_interval", "lease_settings", "polling_interval"]

MIN_CHECK_INTERVAL = 10.0
MIN_IDLE_INTERVAL, MAX_IDLE_INTERVAL = 100.0, 3600.0
HEARTBEAT = 10.0
"""The longest time in seconds between two heartbeats."""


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
    return max(MIN_CHECK_INTERVAL, 3 * (polling_interval(conf) or 0))


def idle_interval(conf: Any) -> float:
    """Seconds between the maintenance and heartbeat rounds of an idle worker."""
    return min(max(MIN_IDLE_INTERVAL, 30 * (polling_interval(conf) or 0)), MAX_IDLE_INTERVAL)


def lease_settings(conf: Any) -> dict[str, float]:
    """The lease in seconds, if one is configured: how long an unresponsive worker keeps its jobs.
    ``TASKMQ_LEASE`` overrides the transport option ``lease``. A live worker renews its leases, so
    this does not limit a task's run time. Celery's ``visibility_timeout`` does, and so is not used.
    Raises `taskmq.ConfigError`."""
    options = conf.broker_transport_options or {}
    text = variable_value(os.environ, "TASKMQ_LEASE") or options.get("lease")
    if text is None:
        return {}
    try:
        lease = float(text)
    except (TypeError, ValueError):
        raise ConfigError(f"lease must be a number of seconds, got {text!r}") from None
    return {"lease": lease, "heartbeat_interval": min(HEARTBEAT, lease / 3)}
