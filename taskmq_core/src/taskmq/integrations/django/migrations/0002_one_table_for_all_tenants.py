"""Move the rows of a tenant's own outbox table to the one that workers relay, and drop it."""

from __future__ import annotations

from typing import Any

from django.db import migrations, transaction
from django.db.migrations.operations.base import Operation

from taskmq.integrations.django.table_access import TABLE, default_table, visible_table

COLUMNS = "channel, id, workflow, envelope, extras, created_at, refused, stored_as"
SKIP_TENANTS_NUMBERS = f"""
SELECT setval(sequence, nextval(sequence) + (1::bigint << 40))
FROM pg_get_serial_sequence('{TABLE}', 'place') AS sequence
WHERE (SELECT count(*) FROM pg_class WHERE relname = '{TABLE}') > 1
"""  # noqa: S608  # constants
"""A submitter that has just read its batch from a tenant's table deletes that number from the
shared one, where it must not belong to another job."""


class MoveRows(Operation):  # type: ignore[misc]  # Django has no type annotations
    """Runs once in each schema, whatever the routers say."""

    reduces_to_sql = False

    def describe(self) -> str:
        return "Move a tenant's jobs to the shared outbox table"

    def state_forwards(self, *_: Any) -> None:
        pass

    def database_forwards(self, app_label: str, schema_editor: Any, *states: Any) -> None:
        connection = schema_editor.connection
        if connection.vendor != "postgresql":
            return
        own, shared = visible_table(connection), default_table(connection)
        if own is None or shared is None:
            return
        with transaction.atomic(connection.alias), connection.cursor() as cursor:
            if own == shared:
                cursor.execute(SKIP_TENANTS_NUMBERS)
                return
            cursor.execute(f"LOCK TABLE {own}")  # first, so that any snapshot has every row
            cursor.execute("SELECT pg_get_serial_sequence(%s, 'place')::regclass::oid", [shared])
            cursor.execute(
                f"INSERT INTO {shared} (place, batch, {COLUMNS}) "  # noqa: S608  # the server has quoted the names
                f"SELECT number, min(number) OVER (PARTITION BY batch), {COLUMNS} FROM "
                f"(SELECT *, nextval({cursor.fetchone()[0]}) AS number FROM {own} "
                "ORDER BY batch, place) AS moved"
            )
            cursor.execute(f"DROP TABLE {own}")

    def database_backwards(self, app_label: str, schema_editor: Any, state: Any, _: Any) -> None:
        """Undoing the first migration drops a table in each schema."""
        connection = schema_editor.connection
        if (
            connection.vendor == "postgresql"
            and TABLE not in connection.introspection.table_names()
        ):
            schema_editor.create_model(state.apps.get_model(app_label, "OutboxJob"))


class Migration(migrations.Migration):  # type: ignore[misc]  # Django has no type annotations
    atomic = False
    dependencies = (("taskmq", "0001_initial"),)
    operations = (MoveRows(),)
