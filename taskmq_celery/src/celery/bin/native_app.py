"""``celery -A app worker`` and ``beat`` after the app has become a ``taskmq.App``."""

from __future__ import annotations

from typing import Any

import click
from click.core import ParameterSource

__all__ = ("take_over",)


def take_over(ctx: click.Context, app: object, spec: str) -> bool:
    """Let the subcommand start taskmq's own, if ``app`` is a native app; whether it is one."""
    from celery._bridge.native import commands

    if not commands.is_native_app(app):
        return False
    name = str(ctx.invoked_subcommand)
    if name not in ("worker", "beat"):
        raise click.UsageError(
            f"{spec} is a taskmq.App, which has no `celery {name}`: see `taskmq --help`.", ctx
        )

    def run(**options: Any) -> None:
        own = click.get_current_context()
        given = {
            option: value
            for option, value in options.items()
            if own.get_parameter_source(option) is not ParameterSource.DEFAULT
        }
        try:
            own.exit(commands.run_native_app(app, spec, name, given))
        except commands.ConfigError as error:
            raise click.UsageError(str(error), own) from None

    group: Any = ctx.command
    command = group.commands[name]
    original, command.callback = command.callback, run
    ctx.call_on_close(lambda: setattr(command, "callback", original))
    return True
