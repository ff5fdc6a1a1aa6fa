"""``celery migrate``: move waiting tasks from one broker to another."""

from __future__ import annotations

from typing import Any

import click
from kombu.connection import Connection

from celery.bin.base import CeleryCommand, CLIContext, handle_preload_options, option

__all__ = ["migrate"]

GROUP = "Migration Options"


@click.command(cls=CeleryCommand)
@click.argument("source")
@click.argument("destination")
@option("-n", "--limit", group=GROUP, type=int, help="Maximum number of tasks.")
@option(
    "-t",
    "--timeout",
    group=GROUP,
    type=float,
    default=1.0,
    help="Stop after this many seconds without a message.",
)
@option(
    "-a",
    "--ack-messages",
    group=GROUP,
    is_flag=True,
    help="Remove migrated messages from the source.",
)
@option("-T", "--tasks", group=GROUP, help="Migrate only these tasks (comma-separated).")
@option(
    "-Q",
    "--queues",
    group=GROUP,
    help="Migrate only these queues (comma-separated); old:new renames one.",
)
@option("-F", "--forever", group=GROUP, is_flag=True, help="Run until killed.")
@click.pass_context
@handle_preload_options
def migrate(ctx: click.Context, source: str, destination: str, **options: Any) -> None:
    """Copy waiting tasks from one kombu broker to another.

    Keep a copy of the source until you have seen that nothing is missing.
    """
    from celery.contrib.migrate import migrate_tasks  # not needed for --help

    def report(state: Any, body: Any, message: Any) -> None:
        _print_progress(ctx.obj, state, body)

    migrate_tasks(
        Connection(source),
        Connection(destination),
        callback=report,
        app=ctx.obj.app,
        **options,
    )


def _print_progress(context: CLIContext, state: Any, body: dict[str, Any]) -> None:
    context.echo(f"Migrating task {state.count}/{state.strtotal}: {body['task']}[{body['id']}]")
