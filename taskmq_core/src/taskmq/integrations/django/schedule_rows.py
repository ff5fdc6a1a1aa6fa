"""Read the rows of periodic tasks in one of the dashboard's threads."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from django.apps import apps
from django.db import Error, connections

from taskmq.errors import TransportUnavailable

__all__ = ["IN_ADMIN", "installed_rows", "reading_rows"]

IN_ADMIN = "A periodic task in Django: change it in the admin."


@contextmanager
def reading_rows() -> Iterator[None]:
    """Close the connections that the block opens, since no request cycle may do so. Raises
    `TransportUnavailable` for a database error."""
    unopened = [each for each in connections.all() if each.connection is None]
    try:
        yield
    except Error as error:
        raise TransportUnavailable(f"Django's periodic tasks cannot be read: {error}") from error
    finally:
        for connection in unopened:
            connection.close()


def installed_rows(**wanted: str) -> list[Any]:
    """The matching rows of django-celery-beat, with their timing rules."""
    rows = apps.get_model("django_celery_beat", "PeriodicTask").objects
    with reading_rows():
        return list(rows.select_related("interval", "crontab", "solar", "clocked").filter(**wanted))
