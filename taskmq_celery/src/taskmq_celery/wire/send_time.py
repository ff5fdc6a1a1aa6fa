"""The time at which a task message was published.

It is in the message property ``app_id``, which every broker carries and Celery ignores. A header
would appear in ``request.headers``, and Celery would copy it into the task's retries. AMQP's own
``timestamp`` property has only whole seconds. The Redis store reads the same format, in
``inbound_format.lua``.

A follow-up message (a retry, a replacement or the next step of a canvas) also has the time of the
call that it continues. A stored revocation applies to the calls that were made before it.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from taskmq import TaskContext
    from taskmq.jobs.envelope import Envelope

__all__ = [
    "CALLED_AT",
    "MAX_AHEAD",
    "PREFIX",
    "PROPERTY",
    "SENT_AT",
    "UNKNOWN",
    "called_at",
    "continuing",
    "events_header",
    "follow_up_headers",
    "is_stamp",
    "sent_at",
    "stamp",
    "with_send_times",
]

PROPERTY = "app_id"
PREFIX = "taskmq;sent_at="
FOLLOW_UP = ";called_at="
CALLED_AT = "taskmq_called_at"
"""The envelope header of a follow-up message that has the time of its call."""
UNKNOWN = 0.0
MAX_AHEAD, MAX_AGE = 1.0, 90 * 86_400.0
"""Seconds. A send time outside these bounds comes from a wrong clock."""
SENT_AT = "taskmq_sent_at"
"""The header of a batch of events that has their tasks' send times. The events' own fields stay
Celery's."""

_continued: ContextVar[Envelope | None] = ContextVar("continued", default=None)


@contextmanager
def continuing(job: TaskContext | None) -> Iterator[None]:
    """Stamp the messages that this block publishes as follow-ups of a job."""
    token = _continued.set(None if job is None else job.envelope)
    try:
        yield
    finally:
        _continued.reset(token)


def called_at(envelope: Envelope) -> float:
    """When the application made the call that has led to this job; possibly `UNKNOWN`."""
    sent = envelope.enqueued_at if envelope.sent_at is None else envelope.sent_at
    return float(envelope.headers.get(CALLED_AT, sent))


def follow_up_headers(properties: Mapping[str, Any], now: float) -> dict[str, float]:
    """The header `CALLED_AT` if the message is a follow-up, or else no header."""
    _, is_follow_up, text = str(properties.get(PROPERTY)).partition(FOLLOW_UP)
    return {CALLED_AT: sent_at({PROPERTY: PREFIX + text}, now)} if is_follow_up else {}


def stamp(at: float | None = None) -> str:
    """The value of `PROPERTY` for a message that is sent now, or was sent ``at``."""
    value, job = f"{PREFIX}{time.time() if at is None else at:.4f}", _continued.get()
    return value if job is None else f"{value}{FOLLOW_UP}{called_at(job):.4f}"


def is_stamp(value: object) -> bool:
    """Whether the value of `PROPERTY` is ours. An application may set its own."""
    return isinstance(value, str) and value.startswith(PREFIX)


def sent_at(properties: Mapping[str, Any], now: float) -> float:
    """When a message was sent; `UNKNOWN` if it does not say, or the time is not plausible."""
    try:
        _, number = properties[PROPERTY].split(PREFIX)
        at = float(number.partition(FOLLOW_UP)[0])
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
