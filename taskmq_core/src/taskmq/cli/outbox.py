"""``taskmq outbox list``, ``flush`` and ``discard``, and the outbox section of ``status``."""

from __future__ import annotations

import argparse
from collections import Counter
from collections.abc import Sequence
from functools import reduce
from operator import add
from typing import TYPE_CHECKING, Any

from taskmq import App, ConfigError
from taskmq.admin.diagnosis import format_duration
from taskmq.base.text import counted
from taskmq.errors import TransportError

from .admin import confirm
from .app_loading import open_store
from .exits import Exit
from .output import Printer
from .spool import report_forwarded, show_backlog

if TYPE_CHECKING:
    from taskmq.client.outbox import Outbox, OutboxStatus

__all__ = ["OutboxReading", "discard_outbox", "flush_outbox", "list_outbox"]


def list_outbox(arguments: argparse.Namespace) -> int:
    """Count the waiting jobs, and list those that the store refused."""
    app = open_store(arguments)
    outboxes = _outboxes(app)
    waiting = sum(each.backlog.waiting() for each in outboxes)
    refused = [job for each in outboxes for job in each.backlog.refused()]
    return show_backlog(app, arguments, "url", _urls(outboxes), waiting, refused)


def flush_outbox(arguments: argparse.Namespace) -> int:
    """Relay all committed jobs. Exit code 1 if any remain."""
    from taskmq.client.spool import Forwarded  # other commands do not need the package

    total: Counter[str] = Counter()
    for outbox in _outboxes(open_store(arguments)):
        if arguments.refused:
            outbox.backlog.reconsider()
        total.update(vars(outbox.flush()))
    return report_forwarded(arguments, Forwarded(**total))


def discard_outbox(arguments: argparse.Namespace) -> int:
    """Delete jobs from the outbox."""
    outboxes = _outboxes(open_store(arguments))
    question = f"Delete {counted(len(arguments.ids), 'job')} from {_urls(outboxes)}?"
    confirm(arguments, question, "this deletes jobs that never ran")
    deleted = sum(each.backlog.discard(arguments.ids) for each in outboxes)
    Printer().line(f"{counted(deleted, 'job')} deleted")
    return Exit.OK


class OutboxReading:
    """The backlog of the outboxes, or the reason why it cannot be read."""

    def __init__(self, outboxes: Sequence[Outbox]) -> None:
        self._url = _urls(outboxes)
        self._status: OutboxStatus | TransportError
        try:
            self._status = reduce(add, (each.backlog.status() for each in outboxes))
        except TransportError as error:
            self._status = error

    def document(self) -> dict[str, Any]:
        if isinstance(self._status, TransportError):
            return {"url": self._url, "error": str(self._status)}
        return {"url": self._url, **vars(self._status)}

    def show(self, printer: Printer, now: float) -> None:
        status = self._status
        printer.line()
        printer.heading(f"Outbox  {self._url}")
        if isinstance(status, TransportError):
            printer.line(f"  {printer.style('red', 'unavailable')}  {status}")
            return
        line = f"  {counted(status.waiting, 'job')} to relay"
        if status.oldest_at is not None:
            line += f", the oldest for {format_duration(max(0.0, now - status.oldest_at))}"
        printer.line(line)
        if status.refused:
            refused = printer.style("red", f"{counted(status.refused, 'job')} refused")
            printer.line(f"  {refused}; to see why: taskmq outbox list")


def _outboxes(app: App) -> list[Outbox]:
    if not (outboxes := app._runtime.outboxes):
        raise ConfigError("no outbox is in use: set outbox, or TASKMQ_OUTBOX")
    return outboxes


def _urls(outboxes: Sequence[Outbox]) -> str:
    return ", ".join(each.url for each in outboxes)
