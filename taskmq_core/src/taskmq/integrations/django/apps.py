"""The entry for ``INSTALLED_APPS``, and its system checks."""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from contextlib import suppress
from typing import Any

from django.apps import AppConfig
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, DatabaseError, connections
from django.db.migrations.state import ProjectState
from django.db.models.signals import post_migrate, pre_migrate

from taskmq import ConfigError
from taskmq.base.urls import without_passwords

from .outbox_table import TABLE, VENDORS, missing_table
from .permissions import create_after_migrate
from .project import get_app
from .transactions import connects_to

__all__ = ["TaskmqConfig", "check_outbox"]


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


def check_outbox(databases: Collection[str] | None = None, **_: Any) -> list[Any]:
    """Report the reachable databases in which a submit would find no outbox table."""
    aliases: list[str] = []
    with suppress(ConfigError):  # `check_settings` reports it.
        app = get_app()
        if app.is_atomic and not (
            app._runtime.is_eager or app.config.transport.startswith("memory:")
        ):
            aliases = [each.table.alias for each in app._tables.in_use]
    aliases = [each for each in aliases if databases is None or each in databases]
    return [checks.Error(missing_table(x), id="taskmq.E003") for x in aliases if _lacks_table(x)]


def _lacks_table(alias: str) -> bool:
    """Apart from the default, only a database that has been migrated before counts."""
    try:
        connection = connections[alias]
        tables = connection.introspection.table_names()
    except (DatabaseError, ImproperlyConfigured):
        return False
    is_migrated = alias == DEFAULT_DB_ALIAS or "django_migrations" in tables
    return is_migrated and connection.vendor in VENDORS and TABLE not in tables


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
