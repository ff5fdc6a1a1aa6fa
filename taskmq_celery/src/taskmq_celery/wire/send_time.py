"""The time at which a task message was published.

It is in the message property ``app_id``, which every broker carries and Celery ignores. A header
would appear in ``request.headers``, and Celery would copy it into the task's retries. AMQP's own
``timestamp`` property has only whole seconds. The Redis store reads the same format, in
``inbound_format.lua``.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from typing import Any

__all__ = [
    "MAX_AHEAD",
    "PREFIX",
    "PROPERTY",
    "SENT_AT",
    "UNKNOWN",
    "events_header",
    "is_stamp",
    "sent_at",
    "stamp",
    "with_send_times",
]

PROPERTY = "app_id"
PREFIX = "taskmq;sent_at="
UNKNOWN = 0.0
MAX_AHEAD, MAX_AGE = 1.0, 90 * 86_400.0
"""Seconds. A send time outside these bounds comes from a wrong clock."""
SENT_AT = "taskmq_sent_at"
"""The header of a batch of events that has their tasks' send times. The events' own fields stay
Celery's."""


def stamp(at: float | None = None) -> str:
    """The value of `PROPERTY` for a message that is sent now, or was sent ``at``."""
    return f"{PREFIX}{time.time() if at is None else at:.4f}"


def is_stamp(value: object) -> bool:
    """Whether the value of `PROPERTY` is ours. An application may set its own."""
    return isinstance(value, str) and value.startswith(PREFIX)


def sent_at(properties: Mapping[str, Any], now: float) -> float:
    """When a message was sent; `UNKNOWN` if it does not say, or the time is not plausible."""
    try:
        _, number = properties[PROPERTY].split(PREFIX)
        at = float(number)
    except (KeyError, AttributeError, TypeError, ValueError):
        return UNKNOWN
    return at if now - MAX_AGE <= at <= now + MAX_AHEAD else UNKNOWN


def events_header(times: Iterable[float | None]) -> str:
    """The value of the header `SENT_AT`, with one entry for each event of the batch."""
    return ",".join(f"{at:.4f}" if at else "" for at in times)


def with_send_times(events: list[Any], headers: Mapping[str, Any] | None) -> list[Any]:
    """The events of a batch, with the send times from its header in the field `SENT_AT`."""
    entries = str((headers or {}).get(SENT_AT, "")).split(",")
    if len(entries) != len(events):
        return events
    return [
        {**event, SENT_AT: _number(entry)} if entry and isinstance(event, dict) else event
        for event, entry in zip(events, entries, strict=True)
    ]


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return UNKNOWN
