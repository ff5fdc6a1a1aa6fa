"""Parse JSON and times from the command line, and format values for output."""

from __future__ import annotations

import datetime
from typing import Any

from taskmq import ConfigError
from taskmq.base.text import counted, shortened
from taskmq.base.units import parse_seconds_or_time, refuse_unix_time, with_offset
from taskmq.codec import BUILT_IN, ENCRYPTED, SKIPPED, Payload
from taskmq.codec.exact_numbers import load_input
from taskmq.codec.payload_references import OFFLOADED
from taskmq.transport.documents.repeated_secrets import unflagged

__all__ = ["counted", "parse_instant", "parse_json", "parse_value", "payload_text", "shorten"]

EXAMPLES = {list: '[1, "a"]', dict: '{"name": 1}'}


def parse_value(option: str, text: str | None) -> Any:
    """Any JSON value; ``None`` without text. Raises `ConfigError`."""
    try:
        return None if text is None else load_input(text)
    except ValueError as error:
        got = shorten(repr(text))
        raise ConfigError(f"{option} is not valid JSON ({error}), got {got}") from None


def parse_json(option: str, text: str | None, kind: type[list[Any]] | type[dict[str, Any]]) -> Any:
    """A JSON list or object. Raises `ConfigError` with an example."""
    value = parse_value(option, text)
    if text is not None and not isinstance(value, kind):
        raise ConfigError(f"{option} must look like {EXAMPLES[kind]}, got {text!r}")
    return value


def parse_instant(
    option: str, text: str | None, zone: datetime.tzinfo = datetime.timezone.utc
) -> float | datetime.datetime | None:
    """Seconds from now, or an instant with an offset or the abbreviation of ``zone``.
    Raises `ConfigError`."""
    if text is None:
        return None
    refuse_unix_time(option, text)
    try:
        moment = parse_seconds_or_time(with_offset(option, text, zone))
    except ValueError:
        raise ConfigError(
            f"{option} must be seconds or a time such as 2030-01-31T09:00:00Z, got {text!r}"
        ) from None
    if isinstance(moment, datetime.datetime) and moment.tzinfo is None:
        raise ConfigError(f"{option}={text} has no time zone; add Z or an offset such as +02:00")
    return moment


def payload_text(payload: Payload) -> str:
    """JSON text unchanged; for other codecs, only the size."""
    if payload.codec in BUILT_IN:
        return unflagged(payload).decode(errors="backslashreplace")
    if payload.codec == ENCRYPTED:
        return "(encrypted)"
    if payload.codec == SKIPPED:
        return f"skipped, another job has done the work: {payload.data.decode()}"
    if payload.codec == OFFLOADED:
        return f"in the payload store: {payload.data.decode(errors='backslashreplace')}"
    return f"{len(payload.data):,} bytes of {payload.codec}"


def shorten(text: str, limit: int = 100) -> str:
    """One line of limited length."""
    return shortened(" ".join(text.split()), limit)
