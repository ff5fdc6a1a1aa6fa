"""``flask taskmq``: the ``taskmq`` command, for the Flask app's extension."""

from __future__ import annotations

import os
import sys

import click
from flask import current_app
from flask.cli import ScriptInfo, with_appcontext

from taskmq.integrations.commands import run_command

__all__ = ["taskmq_command"]

ENTRY_POINT = "taskmq.integrations.flask.entry_point:app"


@click.command(
    "taskmq",
    add_help_option=False,
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
@click.argument("words", nargs=-1, type=click.UNPROCESSED)
@with_appcontext
def taskmq_command(words: tuple[str, ...]) -> None:
    """Run a taskmq command, such as worker or status."""
    path = click.get_current_context().ensure_object(ScriptInfo).app_import_path
    if path is not None:
        os.environ["FLASK_APP"] = path  # A spawned child process calls the factory again.
    current_app.extensions["taskmq"]._runtime.front_end.child_factory = lambda: (ENTRY_POINT, None)
    sys.exit(run_command(ENTRY_POINT, words))
