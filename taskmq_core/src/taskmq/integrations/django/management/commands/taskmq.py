"""``manage.py taskmq``: the ``taskmq`` command, for the project's app."""

from __future__ import annotations

import argparse
import sys
from contextlib import redirect_stderr, redirect_stdout
from typing import Any

from django.core.management.base import BaseCommand, CommandError

from taskmq import ConfigError
from taskmq.integrations.commands import run_command
from taskmq.integrations.django.project import app_path
from taskmq.pools.child_programs import FIRST_IMPORTS

DJANGO_OPTIONS = ("--settings", "--pythonpath")


class Command(BaseCommand):  # type: ignore[misc]  # Django has no type annotations
    help = "Run a taskmq command, such as worker or status. `taskmq --help` lists them."

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        parser.add_argument("args", nargs=argparse.REMAINDER, help="a command and its options")

    def run_from_argv(self, argv: list[str]) -> None:
        """Keep Django's own options, in any position, and pass all other words to taskmq."""
        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
        for option in DJANGO_OPTIONS:  # manage.py has applied them already
            parser.add_argument(option)
        parser.add_argument("--skip-checks", action="store_true")
        options, words = parser.parse_known_args(argv[2:])
        skip = ["--skip-checks"] if options.skip_checks else []
        super().run_from_argv([*argv[:2], *skip, "--", *words])

    def handle(self, *words: str, **options: Any) -> None:
        try:
            path = app_path()
        except ConfigError as error:
            raise CommandError(error) from error
        FIRST_IMPORTS[:] = ["taskmq.integrations.django.child_setup"]
        with (
            redirect_stdout(options.get("stdout") or sys.stdout),
            redirect_stderr(options.get("stderr") or sys.stderr),
        ):
            code = run_command(path, words[1:] if words[:1] == ("--",) else words)
        if code:
            sys.exit(code)
