"""One event, and the exchange that events go through."""

from __future__ import annotations

import copy
from collections.abc import Callable, Mapping
from typing import Any

from kombu.entity import Exchange

from taskmq.base import late_binding

__all__ = ("Event", "event_exchange", "get_exchange", "group_from")

EVENT_EXCHANGE_NAME = "celeryev"

event_exchange = Exchange(EVENT_EXCHANGE_NAME, type="topic")

FANOUT_DRIVERS = frozenset({"gcpubsub", "redis"})
"""Brokers that use a fanout exchange for events, because topic patterns are too costly there."""


def Event(  # noqa: N802  # Celery's name
    type: str,
    _fields: Mapping[str, Any] | None = None,
    __dict__: Callable[..., dict[str, Any]] = dict,
    __now__: Callable[[], float] = late_binding.time,
    **fields: Any,
) -> dict[str, Any]:
    """An event: a dict with ``type``, ``timestamp`` (epoch seconds, now if not given) and fields.

    >>> Event("task-progress", uuid="id", percent=30, timestamp=1.0)
    {'uuid': 'id', 'percent': 30, 'timestamp': 1.0, 'type': 'task-progress'}
    """
    event = __dict__(_fields or {}, **fields)
    event.setdefault("timestamp", __now__())
    event["type"] = type
    return event


def group_from(type: str) -> str:
    """The first word of a type: ``task`` of ``task-sent``."""
    return type.partition("-")[0]


def get_exchange(conn: Any, name: str = EVENT_EXCHANGE_NAME) -> Any:
    """The event exchange, of the type that suits the broker behind ``conn``."""
    exchange = copy.copy(event_exchange)
    exchange.name = name
    if conn.transport.driver_type in FANOUT_DRIVERS:
        exchange.type = "fanout"
    return exchange
