"""The migration that takes over the tables of django-celery-beat or django-celery-results.

Our first migration has the name of theirs, so Django skips it where their tables exist.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.core.management import CommandError
from django.db import migrations, router
from django.db.migrations.recorder import MigrationRecorder

__all__ = ["adopt_tables"]


def adopt_tables(label: str, required: Sequence[str], optional: Sequence[str]) -> Any:
    """Return an operation that brings the tables up to date and records the package's migrations
    as applied, so that the package can be installed again.

    The ``optional`` migrations add only nullable columns and indexes. The last of ``required`` is
    the oldest that an existing database may be at.
    """

    def adopt(apps: Any, editor: Any) -> None:
        recorder = MigrationRecorder(editor.connection)
        applied = {name for app, name in recorder.applied_migrations() if app == label}
        if applied.intersection(required) and required[-1] not in applied:
            raise CommandError(
                f"the tables of {label} are too old: upgrade {label.replace('_', '-')}, run "
                f"`manage.py migrate {label}` with it, and then switch to taskmq"
            )
        for model in apps.get_app_config(label).get_models():
            if router.allow_migrate_model(editor.connection.alias, model):
                _add_missing(model, editor)
        for name in (*required, *optional):
            if name not in applied:
                recorder.record_applied(label, name)

    return migrations.RunPython(adopt, migrations.RunPython.noop, atomic=False)


def _add_missing(model: Any, editor: Any) -> None:
    connection, meta = editor.connection, model._meta
    with connection.cursor() as cursor:
        described = connection.introspection.get_table_description(cursor, meta.db_table)
    for field in meta.local_fields:
        if field.column not in {each.name for each in described}:
            editor.add_field(model, field)
    with connection.cursor() as cursor:
        constraints = connection.introspection.get_constraints(cursor, meta.db_table)
    for index in meta.indexes:
        if index.name not in constraints:
            editor.add_index(model, index)
