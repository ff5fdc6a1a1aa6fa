"""``celery purge``: delete waiting tasks."""

from __future__ import annotations

from typing import Any

import click

from celery.bin.base import COMMA_SEPARATED_LIST, CeleryCommand, handle_preload_options, option
from celery.utils.text import pluralize

__all__ = ["purge"]

GROUP = "Purging Options"


@click.command(cls=CeleryCommand, context_settings={"allow_extra_args": True})
@option("-f", "--force", group=GROUP, is_flag=True, help="Do not prompt.")
@option(
    "-Q",
    "--queues",
    group=GROUP,
    type=COMMA_SEPARATED_LIST,
    help="Only these queues (comma-separated).",
)
@option(
    "-X",
    "--exclude-queues",
    group=GROUP,
    type=COMMA_SEPARATED_LIST,
    help="Exclude these queues (comma-separated).",
)
@click.pass_context
@handle_preload_options
def purge(
    ctx: click.Context,
    force: bool,
    queues: list[str] | None,
    exclude_queues: list[str] | None,
    **_: Any,
) -> None:
    """Delete all waiting tasks. This cannot be undone."""
    app = ctx.obj.app
    names = set(queues or app.amqp.queues) - set(exclude_queues or ())
    if not names:
        return
    count = len(names)
    noun = pluralize(count, "queue")
    if not force:
        listed = ", ".join(sorted(names))
        warning = ctx.obj.style("WARNING", fg="red")
        click.confirm(
            f"{warning}: This will remove all tasks from {noun}: {listed}.\n"
            "         There is no undo for this operation!\n\n"
            "(to skip this prompt use the -f option)\n"
            "Are you sure you want to delete all tasks?",
            abort=True,
        )
    # Imported here, so that `celery --help` does not load the engine.
    from celery._bridge.engine import purge

    deleted = purge(app, sorted(names))
    if deleted:
        ctx.obj.echo(
            f"Purged {deleted} {pluralize(deleted, 'message')} from {count} known task {noun}."
        )
    else:
        ctx.obj.echo(f"No messages purged from {count} {noun}.")
