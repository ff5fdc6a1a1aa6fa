"""Parse sizes, durations and time zone names as people type them."""

from __future__ import annotations

import datetime
import re

__all__ = [
    "DURATION_EXAMPLE",
    "SIZE_EXAMPLE",
    "format_measured",
    "parse_duration",
    "parse_size",
    "zone_of",
]

DURATION_EXAMPLE = "a duration such as 90, 30s, 5m or 1h30m"
SIZE_EXAMPLE = "a size such as 65536, 300M or 1.5GiB"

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
    found = re.findall(part, words) if re.fullmatch(f"(?:{part})+", words) else []
    if not found or any(unit not in SECONDS for _, unit in found):
        raise ValueError(f"not {DURATION_EXAMPLE}: {text!r}")
    return sum(float(amount) * SECONDS[unit] for amount, unit in found)


def parse_size(text: str) -> int:
    """Bytes. K, M, G and T are powers of 1024, with or without ``B`` or ``iB``.

    Raises ``ValueError``.

    >>> parse_size("1.5 KB")
    1536
    """
    match = re.fullmatch(rf"{NUMBER}\s*(?:([kmgt])i?)?b?", text.strip().lower().replace("_", ""))
    if not match or ("." in match[1] and not match[2]):
        raise ValueError(f"not {SIZE_EXAMPLE}: {text!r}")
    return int(float(match[1]) * 1024 ** " kmgt".index(match[2] or " "))


def format_measured(seconds: float | None) -> str:
    """A measured time with two or three digits, such as ``4.2 ms`` or ``13 min``."""
    if seconds is None:
        return "-"
    units = ((3600, "h"), (60, "min"), (1, "s"))
    size, unit = next((each for each in units if seconds >= each[0]), (0.001, "ms"))
    value = seconds / size
    return f"{value:,.0f} {unit}" if value >= 10 else f"{value:.2g} {unit}"


def zone_of(name: str) -> datetime.tzinfo:
    """UTC needs no time zone database, which slim containers lack."""
    if name == "UTC":
        return datetime.timezone.utc
    import zoneinfo  # imported lazily: it costs half a MiB

    return zoneinfo.ZoneInfo(name)
