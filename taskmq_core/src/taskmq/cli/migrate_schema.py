"""Command ``migrate-schema``: bring the tables of a store in a database up to date."""

from __future__ import annotations

import argparse

from taskmq.transport import SchemaOwner

from .app_loading import open_store
from .exits import Exit
from .output import Printer

__all__ = ["migrate_schema"]


def migrate_schema(arguments: argparse.Namespace) -> int:
    """Create or upgrade the schema. With ``--check``, only report what is pending."""
    app, printer = open_store(arguments), Printer()
    code = _migrate_store(app.transport, arguments, printer)
    if app.outbox is None or not app.outbox.table.create(check_only=arguments.check):
        return code
    if arguments.check:
        printer.line(f"The outbox {app.outbox.url} is not up to date: run taskmq migrate-schema.")
        return Exit.FAILED
    printer.line(f"Created the outbox table in {app.outbox.url}.")
    return code


def _migrate_store(store: object, arguments: argparse.Namespace, printer: Printer) -> int:
    outcome = None
    if isinstance(store, SchemaOwner):
        outcome = store.migrate_schema(check_only=arguments.check)
    if outcome is None:
        printer.line("Nothing to do: this store keeps its own schema up to date.")
        return Exit.OK
    found, known, files = outcome
    before = "no schema" if found is None else f"schema version {found}"
    if not files:
        printer.line(f"Nothing to do: {before}, and this taskmq needs {known}.")
        return Exit.OK
    for name in files:
        printer.line(f"{'to run' if arguments.check else 'ran'}: {name}")
    if found == known:
        done = "differ: run taskmq migrate-schema" if arguments.check else "were restored"
        printer.line(f"The tables are up to date; stored functions {done}.")
        return Exit.FAILED if arguments.check else Exit.OK
    if arguments.check:
        printer.line(f"Found {before}, but this taskmq needs {known}: run taskmq migrate-schema.")
        return Exit.FAILED
    printer.line(f"Migrated from {before} to version {known}.")
    return Exit.OK
