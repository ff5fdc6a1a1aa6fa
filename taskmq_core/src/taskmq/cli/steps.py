"""``taskmq signal`` and ``run-now``, and the table of a job's steps."""

from __future__ import annotations

import argparse

from taskmq.admin.step_display import ShownStep, ShownSteps
from taskmq.admin.steps import run_delayed
from taskmq.base.text import counted
from taskmq.client.encrypted_stores import refuse_plaintext
from taskmq.client.signal_checks import wait_to_answer
from taskmq.errors import StepError

from .app_loading import open_store
from .exits import CommandFailed, Exit
from .output import Printer
from .values import parse_value, shorten

__all__ = ["run_now", "show_steps", "signal"]

MAX_CHILDREN = 3


def signal(arguments: argparse.Namespace) -> int:
    """Send a signal to a job."""
    value = parse_value("--value", arguments.value)
    app = open_store(arguments)
    refuse_plaintext(app._runtime)
    job, name, wait = arguments.job, arguments.name, arguments.wait
    if wait is None and not arguments.any_wait:
        try:
            wait = wait_to_answer(app.transport, job, name, arguments.key)
        except StepError as error:
            raise CommandFailed(f"{error} (see --wait and --any-wait)") from None
    app.result(job).signal(name, value, key=arguments.key, wait=wait)
    Printer().line(f"signal {name!r} sent to {job}")
    return Exit.OK


def run_now(arguments: argparse.Namespace) -> int:
    """End a job's delay or sleep."""
    app = open_store(arguments)
    if reason := run_delayed(app.transport, arguments.job, app._runtime.clock.now()):
        raise CommandFailed(f"job {arguments.job} {reason}; nothing was changed")
    Printer().line(f"{arguments.job} is ready to run")
    return Exit.OK


def show_steps(shown: ShownSteps, printer: Printer) -> None:
    """The steps and the unconsumed signals, if the job has any."""
    if not shown.total and not shown.pending_signals:
        return
    printer.line()
    printer.heading("Steps")
    rows = [
        (
            step.number,
            printer.instant(step.at),
            step.kind,
            shorten(step.name, 40),
            step.state,
            _detail(step, printer),
        )
        for step in shown.steps
    ]
    printer.table(("#", "WHEN", "KIND", "NAME", "STATE", "DETAIL"), rows)
    if shown.total > len(rows):
        printer.line(f"  (the last {len(rows):,} of {shown.total:,}; --steps shows more)")
    for name, count in shown.pending_signals.items():
        printer.line(f"  {counted(count, 'signal')} {name!r} received and not consumed")


def _detail(step: ShownStep, printer: Printer) -> str:
    parts = []
    if step.until is not None and (step.kind == "sleep" or step.state != "done"):
        parts.append(f"until {printer.instant(step.until)}")
    if step.state == "done" and step.signals and step.signals != [step.name]:
        parts.append(f"signal {step.signals[0]!r}")
    if step.expects:
        parts.append(f"expects {shorten(step.expects, 60)}")
    if step.wait_id:
        parts.append(f"--wait {step.wait_id}")
    if step.kind == "iterate":
        parts.append(f"{counted(step.items_done, 'item')} done")
    parts += step.children[:MAX_CHILDREN]
    if step.child_count > MAX_CHILDREN:
        parts.append(f"{step.child_count - MAX_CHILDREN:,} more")
    if step.value or step.note:
        parts.append(shorten(step.value, 60) or f"({step.note})")
    return ", ".join(parts)
