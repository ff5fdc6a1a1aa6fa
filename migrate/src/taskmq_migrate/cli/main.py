"""``taskmq-migrate``: the commands and their exit codes.

0 done or nothing to do, 1 changes needed, 2 some files failed, 3 markers remain under ``--strict``,
4 refused (nothing was changed).
"""

from __future__ import annotations

import io
import sys
from dataclasses import fields
from enum import IntEnum
from functools import partial
from pathlib import Path
from typing import Any

import click
from rich.console import Console

from taskmq_migrate.configuration import load
from taskmq_migrate.engine import Outcome
from taskmq_migrate.environment.conversion import Conversion, lacks_source, prepare_environment
from taskmq_migrate.finishing.verdict import verdict_of
from taskmq_migrate.model import Status, Target
from taskmq_migrate.output.diffing import diff as make_diff
from taskmq_migrate.output.writing import refuse_dirty, write
from taskmq_migrate.output.writing import undo as undo_last
from taskmq_migrate.problems import Refused
from taskmq_migrate.project import Change, Result, run
from taskmq_migrate.reports.machine import as_json as make_json
from taskmq_migrate.reports.machine import as_sarif as make_sarif
from taskmq_migrate.reports.page import as_html
from taskmq_migrate.reports.plan import plan_as_json, print_plan
from taskmq_migrate.reports.text import print_report
from taskmq_migrate.verification.stepwise import Stepwise

from .finish import finish
from .options import RunOptions, answer_options, app_option, common
from .progress import watched
from .rules import explain, rules
from .stdin import from_stdin
from .verify import verify

__all__ = ["Exit", "main"]

RUNS_AGAIN = (
    "A task can now run again after its worker dies or loses its broker connection. For Celery's "
    "behaviour, in which it is lost instead, set task_acks_late = False "
    "(CELERY_TASK_ACKS_LATE = False in Django's settings)."
)
NO_SOURCE = (
    "taskmq is not on PyPI. To make the new pins installable, run apply again with "
    "--allow-dirty --source WHEEL_FOLDER_OR_GIT_URL."
)


class Exit(IntEnum):
    """Exit codes."""

    DONE = 0
    CHANGES_NEEDED = 1
    SOME_FAILED = 2
    MARKERS_REMAIN = 3
    REFUSED = 4


@click.group(context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="taskmq-migrate")
def cli() -> None:
    """Move a repository from Celery to taskmq."""


cli.add_command(rules)
cli.add_command(explain)
cli.add_command(verify)
cli.add_command(finish)


def _options_of(options: dict[str, Any], **more: Any) -> RunOptions:
    names = {each.name for each in fields(RunOptions)} & options.keys()
    return RunOptions(**{name: options[name] for name in names}, **more)


def _report(
    result: Result, options: dict[str, Any], *, done: bool, title: str, output: bool = True
) -> None:
    if options["page"]:
        Path(options["page"]).write_text(as_html(result, title), encoding="utf-8")
    if not output:
        return
    if options["as_json"]:
        click.echo(make_json(result))
    elif options["as_sarif"]:
        click.echo(make_sarif(result))
    else:
        print_report(Console(), result, done=done, verbose=options["verbose"])


def _code(result: Result, *, strict: bool, needed: bool) -> Exit:
    if result.failed:
        return Exit.SOME_FAILED
    if strict and result.count(Status.MARKED):
        return Exit.MARKERS_REMAIN
    if needed and result.changes:
        return Exit.CHANGES_NEEDED
    return Exit.DONE


def _run(plan: Conversion) -> Result:
    with watched() as progress:
        return prepare_environment(plan, run(plan, progress))


@cli.command()
@common
def check(**options: Any) -> Exit:
    """Report what would change; exit 1 if anything would."""
    plan, strict = _options_of(options).plan()
    result = _run(plan)
    _report(result, options, done=False, title="taskmq-migrate check")
    return _code(result, strict=strict, needed=True)


@cli.command()
@common
@click.option("--clean-markers", is_flag=True, help="Only remove markers.")
@click.option(
    "--stdin-filename", default="stdin.py", help="File name to assume when reading from stdin."
)
def diff(clean_markers: bool, stdin_filename: str, **options: Any) -> Exit:
    """Print a patch for `git apply`; exit 1 if it is not empty."""
    plan, strict = _options_of(options, clean_markers=clean_markers).plan()
    if options["paths"] == ("-",):
        before, outcome = from_stdin(plan, stdin_filename)
        result = _single(before, outcome)
    else:
        result = _run(plan)
    if options["as_json"] or options["as_sarif"]:
        _report(result, options, done=False, title="taskmq-migrate diff")
    else:
        _report(result, options, done=False, title="taskmq-migrate diff", output=False)
        for line in make_diff(result.changes):
            sys.stdout.buffer.write(line)
        sys.stdout.buffer.flush()
        _print_failures(result)
    return _code(result, strict=strict, needed=True)


@cli.command()
@common
@click.option("--clean-markers", is_flag=True, help="Only remove markers.")
@click.option("--allow-dirty", is_flag=True, help="Allow uncommitted changes.")
@click.option(
    "--stdin-filename", default="stdin.py", help="File name to assume when reading from stdin."
)
@click.option(
    "--verify",
    "command",
    metavar="COMMAND",
    help="Run this command after each step, and revert the files that fail it.",
)
def apply(
    clean_markers: bool,
    allow_dirty: bool,
    stdin_filename: str,
    command: str | None = None,
    **options: Any,
) -> Exit:
    """Make the changes. `-` reads one file from stdin and writes it to stdout."""
    plan, strict = _options_of(options, clean_markers=clean_markers).plan()
    if command is not None and (not command.strip() or options["paths"] == ("-",)):
        raise Refused(
            "--verify needs a command, such as 'pytest -q', and cannot be used with stdin"
        )
    if options["paths"] == ("-",):
        before, outcome = from_stdin(plan, stdin_filename)
        sys.stdout.buffer.write(before if outcome.after is None else outcome.after)
        sys.stdout.buffer.flush()
        result = _single(before, outcome)
        _print_failures(result)
        return _code(result, strict=strict, needed=False)
    if not allow_dirty:
        refuse_dirty(plan.root)
    if command is None:
        result = _apply_at_once(plan)
    else:
        result = Stepwise(plan, command, _run, partial(click.echo, err=True)).apply()
    _report(result, options, done=True, title="taskmq-migrate apply")
    if (options["to"] or load(plan.root).to) == Target.SHIM.value and not clean_markers:
        click.echo(RUNS_AGAIN, err=True)
    if lacks_source(plan, result):
        click.echo(NO_SOURCE, err=True)
    return _code(result, strict=strict, needed=False)


def _apply_at_once(plan: Conversion) -> Result:
    result = _run(plan)
    problems = dict(write(plan.root, result.changes))
    result.outcomes = [
        Outcome(each.path, error=problems[each.path]) if each.path in problems else each
        for each in result.outcomes
    ]
    result.changes = [each for each in result.changes if each.path not in problems]
    return result


@cli.command("plan")
@app_option
@answer_options
@click.option("--exclude", multiple=True, metavar="GLOB", help="Exclude these files.")
@click.option(
    "--unsafe/--no-unsafe", default=None, help="Include conversions that may change behaviour."
)
@click.option("--jobs", type=click.IntRange(1), help="Number of processes (default: one per CPU).")
@click.option("--json", "as_json", is_flag=True, help="The plan as JSON.")
def show_plan(as_json: bool, **options: Any) -> Exit:
    """Say how far the project can go, what is in the way, and in which order to convert."""
    asked, _ = RunOptions(paths=(), only=(), skip=(), strict=None, to="native", **options).plan()
    result = _run(asked)
    verdict = verdict_of(asked, result)
    if as_json:
        click.echo(plan_as_json(result, verdict))
    else:
        print_plan(Console(), result, verdict)
    _print_failures(result)
    return Exit.SOME_FAILED if result.failed else Exit.DONE


def _single(before: bytes, outcome: Outcome) -> Result:
    result = Result(seen=1, outcomes=[outcome])
    if outcome.after is not None:
        result.changes.append(Change(outcome.path, before, outcome.after))
    return result


def _print_failures(result: Result) -> None:
    for each in result.failed:
        click.echo(f"{each.path}: failed: {each.error}", err=True)


@cli.command()
def undo() -> Exit:
    """Undo the last apply in a project without git."""
    restored = undo_last(Path.cwd())
    click.echo(f"{len(restored)} files restored")
    return Exit.DONE


@cli.command()
@common
def doctor(**options: Any) -> Exit:
    """Report issues that need a manual decision: settings without effect, risky arguments, …"""
    plan, _ = _options_of({**options, "to": options["to"] or "shim"}, doctor=True).plan()
    result = _run(plan)
    _report(result, options, done=False, title="taskmq-migrate doctor")
    return Exit.SOME_FAILED if result.failed else Exit.DONE


def main(arguments: list[str] | None = None) -> None:
    """Run the command line, and exit."""
    if isinstance(sys.stdout, io.TextIOWrapper):  # its encoding may lack a report's characters
        sys.stdout.reconfigure(errors="replace")
    try:
        code = cli.main(arguments, prog_name="taskmq-migrate", standalone_mode=False)
    except click.exceptions.Abort:
        click.echo("taskmq-migrate: interrupted", err=True)
        sys.exit(130)
    except (click.ClickException, Refused) as error:
        message = error.format_message() if isinstance(error, click.ClickException) else str(error)
        click.echo(f"taskmq-migrate: {message}", err=True)
        sys.exit(Exit.REFUSED)
    sys.exit(int(code or 0))
