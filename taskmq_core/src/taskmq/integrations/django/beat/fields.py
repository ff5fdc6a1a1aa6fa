"""A model field for a time zone."""

from __future__ import annotations

from typing import Any
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from django.conf import settings
from django.db import models

from taskmq.integrations.django.lazy_app import DjangoApp
from taskmq.tasks.adoption import adopter

__all__ = ["TimeZoneField", "default_timezone"]


def default_timezone() -> str:
    """The zone of a new crontab. A project that comes from Celery keeps django-celery-beat's."""
    if zone := getattr(settings, "CELERY_TIMEZONE", None):
        return str(zone)
    app = adopter()
    is_native = isinstance(app, DjangoApp) and app._runtime.front_end.celery_settings() is None
    return app.config.timezone if app and is_native else "UTC"


class TimeZoneField(models.CharField):  # type: ignore[misc]  # Django has no type annotations
    """Stores a zone's name, and loads it as a ``ZoneInfo``."""

    def from_db_value(self, value: str | None, *_: Any) -> ZoneInfo | str | None:
        try:
            return ZoneInfo(value) if value else value
        except (ZoneInfoNotFoundError, ValueError, OSError):
            return value  # One bad row must not fail the query. It is reported when it is used.
