"""The entry for ``INSTALLED_APPS``, and its system check."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.db import connections
from django.db.models.signals import post_migrate

from taskmq import ConfigError

from .permissions import create_after_migrate
from .project import get_app
from .transactions import connects_to

__all__ = ["TaskmqConfig"]


class TaskmqConfig(AppConfig):  # type: ignore[misc]  # Django has no type annotations
    """Creates the project's app, so that every ``@taskmq.task`` belongs to it."""

    name = "taskmq.integrations.django"
    label = "taskmq"
    verbose_name = "taskmq"

    def ready(self) -> None:
        checks.register(check_settings, "taskmq")
        post_migrate.connect(create_tables)
        create_after_migrate()
        with suppress(ConfigError):  # The system check reports it.
            get_app()


def check_settings(**_: Any) -> list[Any]:
    """Report an invalid ``TASKMQ`` setting, and an outbox that no transaction can write to."""
    try:
        outbox = get_app().config.outbox
    except ConfigError as error:
        return [checks.Error(str(error), id="taskmq.E001")]
    if outbox is None or any(connects_to(each, outbox) for each in connections.all()):
        return []
    return [
        checks.Warning(
            "The outbox is not in any of DATABASES, so jobs are stored after the commit instead.",
            hint="Use the same host, port and database name in both settings.",
            id="taskmq.W001",
        )
    ]


def create_tables(using: str, **_: Any) -> None:
    """Create the store's tables after ``migrate``, if it is in the migrated SQLite file.

    They cannot be created later, while the first submit's transaction holds the write lock.
    """
    with suppress(ConfigError):  # The system check reports it.
        app, connection = get_app(), connections[using]
        if connection.vendor == "sqlite" and connects_to(connection, app.config.transport):
            app.transport.stats()
