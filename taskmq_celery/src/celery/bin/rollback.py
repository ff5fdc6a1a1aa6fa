"""``celery rollback``: return the engine's jobs to Celery's queues."""

from __future__ import annotations

from typing import Any

import click

from celery.bin.base import CeleryCommand, handle_preload_options, option
from celery.utils.text import pluralize, printable

__all__ = ["rollback"]


@click.command(cls=CeleryCommand)
@option("--dry-run", group="Rollback Options", is_flag=True, help="Only report; move nothing.")
@click.pass_context
@handle_preload_options
def rollback(ctx: click.Context, dry_run: bool, **_: Any) -> None:
    """Return taskmq's waiting jobs to Celery's queues.

    Run it after the last taskmq worker has stopped. Exits with 1 if unfinished workflows or other
    tasks stay behind; they are listed.
    """
    from celery._bridge.control.rollback import roll_back

    report = roll_back(ctx.obj.app, dry_run=dry_run)
    total, verb = report.returned.total(), "Would return" if dry_run else "Returned"
    lines = [f"{verb} {total} {pluralize(total, 'task')} to Celery's queues."]
    lines += [f"  {queue}: {count}" for queue, count in sorted(report.returned.items())]
    for workflow, tasks in report.workflows.items():
        steps = ", ".join(f"{count} x {task}" for task, count in tasks.items())
        lines.append(f"Unfinished workflow {workflow}: {steps}")
    if report.workflows:
        lines.append("Keep a taskmq worker running, with TASKMQ_WIRE=celery, until they finish.")
    lines += [f"Left behind: job {job}: {reason}" for job, reason in report.left.items()]
    if report.dead_letters:
        lines.append(
            f"Dead letters stay in the store ({report.dead_letters}): see taskmq dlq list."
        )
    for line in lines:
        ctx.obj.echo(printable(line))
    if report.workflows or report.left:
        ctx.exit(1)
