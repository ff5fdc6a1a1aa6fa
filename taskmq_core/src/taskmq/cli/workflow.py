"""Commands about workflows: ``workflow list``, ``show``, ``graph``, ``submit``, ``cancel``, …"""

from __future__ import annotations

import argparse
import importlib
import importlib.util
import io
import sys
import time
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from taskmq import App, ConfigError
from taskmq.admin.diagnosis import format_duration
from taskmq.base.text import counted
from taskmq.client.encrypted_stores import refuse_plaintext
from taskmq.records import PausedWorkflow
from taskmq.workflow import (
    InvalidWorkflow,
    NodeStatus,
    Workflows,
    WorkflowState,
    WorkflowStatus,
    from_file,
)
from taskmq.workflow.drawing import to_dot, to_mermaid, to_svg

from .admin import confirm
from .app_loading import open_app, open_store
from .exits import CommandFailed, Exit
from .job import redaction_of
from .output import Printer
from .status import CLEAR
from .values import shorten

__all__ = [
    "cancel_workflow",
    "draw_workflow",
    "list_workflows",
    "pause_workflow",
    "resume_workflow",
    "retry_workflow",
    "show_workflow",
    "submit_workflow",
]

DRAW = {"mermaid": to_mermaid, "dot": to_dot, "svg": to_svg}
STYLES = {
    WorkflowState.FAILED: "red",
    WorkflowState.PAUSED: "yellow",
    WorkflowState.REVOKED: "yellow",
    WorkflowState.SUCCEEDED: "green",
}
LEGS_AT_EACH_END = 4
"""A long critical path is shown by this many nodes from its start and from its end."""


def list_workflows(arguments: argparse.Namespace) -> int:
    """List workflows, newest first."""
    app = open_store(arguments)
    printer, now = Printer(timezone=app.config.timezone), app._runtime.clock.now()
    limit: int = arguments.limit
    found = Workflows(app).all(limit + 1, name=arguments.name, state=arguments.state)
    if arguments.json:
        printer.json(
            [{**msgspec.structs.asdict(head), "state": state} for head, state in found[:limit]]
        )
        return Exit.OK
    rows = [
        (
            head.id,
            head.name,
            head.size,
            f"{format_duration(now - head.created_at)} ago",
            _styled(printer, state),
        )
        for head, state in found[:limit]
    ]
    printer.table(("ID", "NAME", "NODES", "SUBMITTED", "STATE"), rows)
    if len(found) > limit:
        printer.line(f"  (the first {limit}; --limit shows more)")
    return Exit.OK


def show_workflow(arguments: argparse.Namespace) -> int:
    """Show a workflow's status once, or with ``--watch`` until it ends."""
    app = open_store(arguments)
    run = Workflows(app).get(arguments.workflow)
    if arguments.watch is None:
        _print(run.status(), Printer(timezone=app.config.timezone), app, arguments)
        return Exit.OK
    screen = _Screen(app, arguments)
    with screen:
        while True:
            status = run.status()
            screen.show(status)
            if status.state not in (WorkflowState.RUNNING, WorkflowState.PAUSED):
                return Exit.OK
            time.sleep(arguments.watch)


def draw_workflow(arguments: argparse.Namespace) -> int:
    """Render a workflow's graph as text or SVG."""
    app = open_store(arguments)
    text = DRAW[arguments.format](Workflows(app).get(arguments.workflow).status())
    if arguments.output is None:
        Printer().write(text)
        return Exit.OK
    try:
        Path(arguments.output).write_text(text, encoding="utf-8")
    except OSError as error:
        raise ConfigError(f"cannot write {arguments.output}: {error}") from None
    return Exit.OK


def submit_workflow(arguments: argparse.Namespace) -> int:
    """Submit the workflow that a file describes; print its id."""
    app = open_app(arguments)
    try:
        flow = from_file(app, arguments.file)
    except InvalidWorkflow as error:
        for mistake in error.mistakes:
            sys.stderr.write(f"{arguments.file}: {mistake}\n")
        many = counted(len(error.mistakes), "mistake")
        raise CommandFailed(f"{arguments.file} has {many}", Exit.USAGE) from None
    refuse_plaintext(app._runtime)
    Printer().line(flow.submit(app).id)
    return Exit.OK


def cancel_workflow(arguments: argparse.Namespace) -> int:
    """Revoke a workflow's unfinished jobs."""
    app = open_store(arguments)
    run = Workflows(app).get(arguments.workflow)
    confirm(
        arguments,
        f"Cancel workflow {run.plan.name!r} ({run.id})?",
        "revoking jobs cannot be undone",
    )
    Printer().line(f"{counted(run.cancel(terminate=arguments.terminate), 'job')} revoked")
    return Exit.OK


def pause_workflow(arguments: argparse.Namespace) -> int:
    """Stop workers from starting a workflow's jobs."""
    app, printer = open_store(arguments), Printer()
    run = Workflows(app).get(arguments.workflow)
    if run.is_finished():
        raise CommandFailed(f"workflow {run.id} has ended")
    if run.pause(reason=arguments.reason):
        printer.line(f"workflow {run.id} is paused; to resume: taskmq workflow resume {run.id}")
        return Exit.OK
    pause = run.status().paused
    if pause is None:
        raise CommandFailed(f"workflow {run.id} has ended")
    ago = format_duration(app._runtime.clock.now() - pause.paused_at)
    printer.line(f"workflow {run.id} was paused by {pause.by} {ago} ago")
    return Exit.OK


def resume_workflow(arguments: argparse.Namespace) -> int:
    """Resume a paused workflow."""
    app = open_store(arguments)
    run = Workflows(app).get(arguments.workflow)
    if not run.resume():
        raise CommandFailed(f"workflow {run.id} is not paused")
    Printer().line(f"workflow {run.id} is resumed")
    return Exit.OK


def retry_workflow(arguments: argparse.Namespace) -> int:
    """Run a workflow's failed jobs again, so that it finishes."""
    app = open_store(arguments)
    run = Workflows(app).get(arguments.workflow)
    count = run.retry(arguments.nodes or ())
    if not count:
        where = f" at {', '.join(arguments.nodes)}" if arguments.nodes else ""
        raise CommandFailed(f"workflow {run.id} has no failed jobs{where}")
    Printer().line(f"{counted(count, 'job')} queued again")
    return Exit.OK


# -- formatting -------------------------------------------------------------------------------


class _Screen:
    """Redraws a status in place: with rich if it is installed and the output is a terminal,
    otherwise by clearing the screen."""

    def __init__(self, app: App, arguments: argparse.Namespace) -> None:
        self._app = app
        self._arguments = arguments
        self._printer = Printer(timezone=app.config.timezone)
        self._live: Any = None
        if self._printer.stream.isatty() and importlib.util.find_spec("rich"):
            live = importlib.import_module("rich.live")
            self._live = live.Live(auto_refresh=False)

    def __enter__(self) -> None:
        if self._live is not None:
            self._live.__enter__()

    def __exit__(self, *error: object) -> None:
        if self._live is not None:
            self._live.__exit__(*error)

    def show(self, status: WorkflowStatus) -> None:
        """Draw the status."""
        if self._live is None:
            if self._printer.stream.isatty():
                self._printer.write(CLEAR)
            _print(status, self._printer, self._app, self._arguments)
            self._printer.flush()
            return
        page = io.StringIO()
        _print(status, Printer(page, color=True), self._app, self._arguments)
        text = importlib.import_module("rich.text").Text.from_ansi(page.getvalue())
        self._live.update(text, refresh=True)


def _print(
    status: WorkflowStatus, printer: Printer, app: App, arguments: argparse.Namespace
) -> None:
    status = replace(status, nodes=[_redacted(app, node) for node in status.nodes])
    if arguments.json:
        printer.json(status)
        return
    now, limit = app._runtime.clock.now(), arguments.limit
    printer.heading(f"{status.id}  {status.name}")
    ended = status.finished_at
    printer.facts(
        {
            "state": _styled(printer, status.state),
            "done": f"{status.done:,} of {status.total:,} jobs ({_counts(status.counts)})",
            "submitted": f"{format_duration(now - status.created_at)} ago",
            "paused": "" if status.paused is None else _pause(status.paused, now),
            "took": "" if ended is None else format_duration(ended - status.created_at),
            "critical path": _path(status),
        }
    )
    printer.line()
    rows = [_row(node, now) for node in status.nodes[:limit]]
    printer.table(("NODE", "STATE", "ATTEMPT", "WAITED", "RAN", "ADDED", "ERROR"), rows)
    if len(status.nodes) > limit:
        printer.line(f"  (the first {limit} of {len(status.nodes):,}; --limit shows more)")


def _redacted(app: App, node: NodeStatus) -> NodeStatus:
    (job,) = app.transport.get([node.id]) if node.error else [None]
    return replace(
        node, error="" if job is None else redaction_of(app, job).text("error", node.error)
    )


def _pause(pause: PausedWorkflow, now: float) -> str:
    why = f" ({shorten(pause.reason, 60)})" if pause.reason else ""
    return f"by {pause.by} {format_duration(now - pause.paused_at)} ago{why}"


def _row(node: NodeStatus, now: float) -> tuple[object, ...]:
    waited = ran = ""
    if node.queued_at is not None:
        waited = format_duration((node.started_at or now) - node.queued_at)
    if node.started_at is not None and node.queued_at is not None:
        ran = format_duration((node.finished_at or now) - node.started_at)
    attempt = node.attempt if node.started_at is not None else 0
    added = _counts(node.added)
    return (node.name, node.state, attempt, waited, ran, added, shorten(node.error, 60))


def _counts(counts: Any) -> str:
    return ", ".join(f"{count:,} {state.lower()}" for state, count in counts.items())


def _path(status: WorkflowStatus) -> str:
    legs = [f"{leg.name} {format_duration(leg.waited + leg.ran)}" for leg in status.critical_path]
    omitted = len(legs) - 2 * LEGS_AT_EACH_END
    if omitted > 0:
        legs = [*legs[:LEGS_AT_EACH_END], f"… {omitted} more …", *legs[-LEGS_AT_EACH_END:]]
    return f"{format_duration(status.critical_seconds)}: {' > '.join(legs)}" if legs else ""


def _styled(printer: Printer, state: WorkflowState) -> str:
    return printer.style(STYLES[state], str(state)) if state in STYLES else str(state)
