"""Command ``move``: copy the contents of a SQLite store to PostgreSQL or Redis."""

from __future__ import annotations

import argparse
import sys
from contextlib import closing

from taskmq.admin.move import DIRECTIONS, MoveError, Mover, Outcome
from taskmq.admin.process_liveness import has_ended, mark_of_this_process
from taskmq.base.clock import Clock, SystemClock
from taskmq.base.urls import normalized, without_passwords
from taskmq.errors import ConfigError
from taskmq.plugins import Plugins
from taskmq.records import WorkerRecord

from .app_loading import plugins_of
from .exits import CommandFailed, Exit
from .output import Printer

__all__ = ["move"]

SQLITE = "sqlite://"
SECONDS_BETWEEN_REPORTS = 2.0


def move(arguments: argparse.Namespace) -> int:
    """Run or continue a move. Progress goes to stderr, and the summary to stdout."""
    source_url, target_url = normalized(arguments.source), normalized(arguments.target)
    if source_url == target_url:
        raise ConfigError(f"FROM and TO are the same store, {without_passwords(source_url)}")
    # Opening a SQLite URL would create its file.
    if target_url.startswith(SQLITE):
        raise ConfigError(f"SQLite cannot be the target: {DIRECTIONS}")
    if source_url.startswith(SQLITE):
        source_url += f"{'&' if '?' in source_url else '?'}create=off"
    clock, plugins = SystemClock(), Plugins()
    plugins.load(plugins_of(arguments))
    with (
        closing(plugins.open_transport(source_url)) as source,
        closing(plugins.open_transport(target_url)) as target,
    ):
        try:
            mover = Mover(
                source, target, clock=clock, has_exited=_has_exited, report=ProgressReporter(clock)
            )
            outcome = mover.run(force=arguments.force)
        except MoveError as error:
            raise CommandFailed(str(error)) from error
    _summarize(outcome, without_passwords(target_url))
    return Exit.OK


class ProgressReporter:
    """Prints a line when a stage begins, and then at intervals."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._printer = Printer(sys.stderr)
        self._stage, self._printed_at = "", 0.0

    def __call__(self, stage: str, done: int, total: int | None) -> None:
        now = self._clock.monotonic()
        if (
            stage != self._stage
            or done == total
            or now - self._printed_at >= SECONDS_BETWEEN_REPORTS
        ):
            self._stage, self._printed_at = stage, now
            self._printer.line(f"{stage}: {done:,}{'' if total is None else f' of {total:,}'} jobs")


def _has_exited(worker: WorkerRecord) -> bool:
    own, mark = mark_of_this_process(), worker.process
    if own is None or mark is None or (own.boot, own.namespaces) != (mark.boot, mark.namespaces):
        return False
    return has_ended(worker.pid, mark)


def _summarize(outcome: Outcome, target: str) -> None:
    printer = Printer()
    total = outcome.states.total()
    if outcome.was_complete:
        printer.line(f"Nothing to do: all {total:,} jobs were already moved to {target}.")
        return
    checked = f"{outcome.differences:,} differ" if outcome.differences else "all verified"
    printer.line(f"Moved {total:,} jobs to {target}; {checked}.")
    states = {state.value: count for state, count in sorted(outcome.states.items())}
    printer.facts({name: f"{n:,}" for name, n in {**states, **outcome.counts}.items() if n})
    if outcome.conflicts:
        printer.line(
            f"The target has kept its own value for {outcome.conflicts:,} entries, such as: "
            f"{', '.join(outcome.conflict_examples)}."
        )
    printer.line("The source still has these jobs: a worker that uses it would run them again.")
