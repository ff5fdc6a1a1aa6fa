"""``celery doctor``: check an app before it replaces Celery."""

from __future__ import annotations

import json
from typing import Any

import click

from celery.bin.base import CeleryCommand, handle_preload_options, option
from celery.utils.text import printable

__all__ = ["doctor"]

COLORS = {"ok": "green", "differs": "cyan", "warning": "yellow", "error": "red"}


@click.command(cls=CeleryCommand)
@option("--json", "as_json", group="Doctor Options", is_flag=True, help="Print findings as JSON.")
@click.pass_context
@handle_preload_options
def doctor(ctx: click.Context, as_json: bool, **_: Any) -> None:
    """List what will behave differently from Celery.

    Loads the app, and connects to its broker and result backend. Exits with 1 if it cannot run.
    """
    from celery._bridge.control.doctor import examine

    findings = examine(ctx.obj.app)
    if as_json:
        click.echo(json.dumps([each._asdict() for each in findings], indent=2))
    else:
        for level, subject, text in findings:
            label = ctx.obj.style(f"{level:8}", fg=COLORS[level])
            ctx.obj.echo(f"{label} {printable(f'{subject}: {text}')}")
    if any(each.level == "error" for each in findings):
        ctx.exit(1)
