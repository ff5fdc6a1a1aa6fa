"""Look up a time zone by name."""

from __future__ import annotations

import datetime

__all__ = ["zone_of"]


def zone_of(name: str) -> datetime.tzinfo:
    """UTC needs no time zone database, which slim containers lack."""
    if name == "UTC":
        return datetime.timezone.utc
    import zoneinfo  # imported lazily: it costs half a MiB

    return zoneinfo.ZoneInfo(name)
