"""The entry for ``INSTALLED_APPS``, and its system checks."""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.db import connections
from django.db.migrations.state import ProjectState
from django.db.models.signals import post_migrate, pre_migrate

from taskmq import ConfigError
from taskmq.base.urls import without_passwords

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
        pre_migrate.connect(create_outbox_first, sender=self)
        post_migrate.connect(create_tables)
        create_after_migrate()
        with suppress(ConfigError):  # The system check reports it.
            get_app()

    def outbox_channel(self, store: str) -> str:
        """Keeps the rows of a second app, with another store, from the project's workers. The
        project's own channel is empty, because the URL of its store can differ between hosts."""
        with suppress(ConfigError):
            if store != get_app().config.transport:
                return hashlib.sha256(without_passwords(store).encode()).hexdigest()
        return ""


def check_settings(**_: Any) -> list[Any]:
    """Report an invalid ``TASKMQ`` setting."""
    try:
        get_app().config.validate()
    except ConfigError as error:
        return [checks.Error(str(error), id="taskmq.E001")]
    return []


def create_outbox_first(using: str, plan: Collection[tuple[Any, bool]] = (), **_: Any) -> None:
    """Django may run another app's data migration, which can submit jobs, before the outbox's."""
    for migration, is_backwards in plan:
        if migration.app_label == TaskmqConfig.label and migration.initial and not is_backwards:
            with connections[using].schema_editor() as editor:
                migration.apply(ProjectState(), editor)


def create_tables(using: str, **_: Any) -> None:
    """Create the store's tables after ``migrate``, if it is in the migrated SQLite file.

    They cannot be created later, while the first submit's transaction holds the write lock.
    """
    with suppress(ConfigError):  # The system check reports it.
        app, connection = get_app(), connections[using]
        if connection.vendor == "sqlite" and connects_to(connection, app.config.transport):
            app.transport.stats()
