"""A model field for a time zone."""

from __future__ import annotations

from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.conf import settings
from django.db import models

__all__ = ["TimeZoneField", "default_timezone"]


def default_timezone() -> str:
    """The zone of a new crontab."""
    return str(getattr(settings, "CELERY_TIMEZONE", None) or "UTC")


class TimeZoneField(models.CharField):  # type: ignore[misc]  # Django has no type annotations
    """Stores a zone's name, and loads it as a ``ZoneInfo``."""

    def from_db_value(self, value: str | None, *_: Any) -> ZoneInfo | str | None:
        try:
            return ZoneInfo(value) if value else value
        except (ZoneInfoNotFoundError, ValueError, OSError):
            return value  # One bad row must not fail the query. It is reported when it is used.
