"""Durations: seconds, text with units such as ``"1h30m"``, or a ``timedelta``."""

from __future__ import annotations

import datetime
import re

__all__ = ["DURATION_EXAMPLE", "NUMBER", "Duration", "parse_duration"]

Duration = float | str | datetime.timedelta
"""The type of every public parameter that takes a length of time."""

DURATION_EXAMPLE = "a duration such as 90, 30s, 5m or 1h30m"

MAX_LENGTH = 200
"""Characters of a duration with units. Matching needs memory for each of its parts."""

NUMBER = r"(\d+(?:\.\d*)?|\.\d+)"
SECONDS = {
    **dict.fromkeys(("ms", "msec", "millisecond", "milliseconds"), 0.001),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86_400),
    **dict.fromkeys(("w", "week", "weeks"), 7 * 86_400),
}


def parse_duration(text: str) -> float:
    """Seconds. A bare number is seconds. Raises ``ValueError``.

    >>> parse_duration("1h 30m")
    5400.0
    """
    try:
        return float(text)
    except ValueError:
        part, words = rf"\s*{NUMBER}\s*([a-z]+)", text.strip().lower()
    if len(words) > MAX_LENGTH:
        raise ValueError(f"not {DURATION_EXAMPLE}: a text of {len(text):,} characters")
    found = re.findall(part, words) if re.fullmatch(f"(?:{part})+", words) else []
    if not found or any(unit not in SECONDS for _, unit in found):
        raise ValueError(f"not {DURATION_EXAMPLE}: {text!r}")
    return sum(float(amount) * SECONDS[unit] for amount, unit in found)
