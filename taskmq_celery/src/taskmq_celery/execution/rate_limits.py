"""``rate_limit`` of tasks: how often each worker starts them."""

from __future__ import annotations

import re
from typing import Any

from taskmq import ConfigError, Rate
from taskmq_celery.celery_app import CeleryApp

__all__ = ["rate_for", "rate_of_task"]

TEXT = re.compile(r"(?P<amount>\d+(?:\.\d+)?|\.\d+)(?:/(?P<unit>[smh]))?")
SECONDS = {"s": 1.0, "m": 60.0, "h": 3600.0, None: 1.0}


def rate_for(limit: Any) -> Rate | None:
    """Convert ``"10/s"``, ``"100/m"``, ``"5/h"`` or a number per second to the engine's rate;
    ``None`` and 0 mean no limit. As in Celery, starts are evenly spaced. Raises ``ValueError``."""
    if not limit:
        return None
    found = TEXT.fullmatch(str(limit).strip())
    if found is None:
        raise ValueError(
            "a rate limit must be like '10/s', '100/m' or '5/h', or a number per second, got "
            f"{limit!r}"
        )
    amount = float(found["amount"])
    return Rate(1, per=SECONDS[found["unit"]] / amount) if amount else None


def rate_of_task(app: CeleryApp, name: str) -> Rate | None:
    """A task's rate limit, unless ``worker_disable_rate_limits`` is set. Raises `ConfigError`."""
    limit = getattr(app._tasks.get(name), "rate_limit", None)
    if not limit or app.conf.worker_disable_rate_limits:
        return None
    try:
        return rate_for(limit)
    except ValueError as error:
        raise ConfigError(f"rate_limit of task {name}: {error}") from error
