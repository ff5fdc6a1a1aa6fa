"""The CLI entry point: run a command, and turn errors into one line and an exit code."""

from __future__ import annotations

import argparse
import os
import sys
import traceback
from collections.abc import Sequence

from taskmq import App, Config
from taskmq.base.environment import variable_value

from .exits import Exit, exit_for, one_line
from .parser import build_parser
from .service import change_directory

__all__ = ["main"]


def main(argv: Sequence[str] | None = None, *, app: App | None = None) -> int:
    """Run one command and return its exit code. User errors are reported, never raised.

    With ``app``, ``--app`` only names the program and is not imported.
    """
    arguments: argparse.Namespace | None = None
    try:
        words = sys.argv[1:] if argv is None else argv
        if "--celery-options" in words and not {"worker", "beat"}.isdisjoint(words):
            from .celery_options import native_words  # only converted projects need it

            words = native_words(words)
        arguments = build_parser(words).parse_args(words)
        if arguments.workdir:
            change_directory(arguments)
        arguments.loaded_app = app
        Config.from_env()  # report a misspelt setting before doing anything
        code = int(arguments.command(arguments))
        sys.stdout.flush()
        return code
    except KeyboardInterrupt:
        return Exit.INTERRUPTED
    except BrokenPipeError:
        # Python flushes stdout again at exit, so redirect it
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return Exit.PIPE
    except Exception as error:
        if variable_value(os.environ, "TASKMQ_DEBUG") or (arguments and arguments.traceback):
            traceback.print_exc()
        sys.stderr.write(f"taskmq: error: {one_line(error)}\n")
        return exit_for(error)


if __name__ == "__main__":
    sys.exit(main())
