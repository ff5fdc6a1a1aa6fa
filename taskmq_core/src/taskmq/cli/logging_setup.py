"""Set up the log of a worker or a scheduler."""

from __future__ import annotations

import argparse
import sys
from contextlib import AbstractContextManager, nullcontext

from taskmq import App, logs
from taskmq.hooks import hooks_of

from .output import wants_color
from .service import as_service, path_template

__all__ = ["set_up_logging", "set_up_process"]


def set_up_process(app: App, arguments: argparse.Namespace) -> AbstractContextManager[None]:
    """Set up logging, after the options of a service if there are any."""
    if arguments.uid or arguments.gid or arguments.detach or arguments.pidfile:
        return as_service(arguments, lambda: set_up_logging(app, arguments))
    set_up_logging(app, arguments)
    return nullcontext()


def set_up_logging(app: App, arguments: argparse.Namespace) -> None:
    """Log to standard error, to ``--logfile``, or through the program's own handlers."""
    log_format = arguments.log_format or app.config.log_format
    color = log_format == "pretty" and wants_color(sys.stderr)
    file = None
    if arguments.logfile:
        template = path_template(arguments.logfile, arguments)
        file = logs.LogFile(template, lambda: app._runtime.child_index)
    applies = logs.configure(
        arguments.log_level,
        format=log_format,
        stream=sys.stderr,
        color=color,
        hooks=hooks_of(app),
        file=file,
    )
    if not applies and (arguments.log_format or log_format != "pretty"):
        sys.stderr.write(
            f"taskmq: warning: --log-format {log_format} has no effect, because the program "
            f"configures logging itself: give its handler taskmq.logs.{log_format.title()}Formatter"
            "\n"
        )
    logs.log_jobs(app._runtime.emitter)
