"""``taskmq payloads gc``."""

from __future__ import annotations

import argparse

import msgspec

from taskmq import ConfigError
from taskmq.base.text import counted
from taskmq.payloads import sweep

from .admin import confirm
from .app_loading import open_store
from .exits import Exit
from .output import Printer

__all__ = ["collect"]


def collect(arguments: argparse.Namespace) -> int:
    """Delete payloads of jobs that the store does not know."""
    app = open_store(arguments)
    if app._runtime.offload is None:
        raise ConfigError(
            "no payload store is configured: set payload_store, or TASKMQ_PAYLOAD_STORE"
        )
    store = app._runtime.job_store
    if not store.capabilities.shared:
        raise ConfigError(
            f"{app._runtime.store_name} is local to this process: it would know none of the jobs"
        )
    if not arguments.dry_run:
        payloads, name = app._runtime.offload.store, app._runtime.store_name
        question = f"Delete the payloads in {payloads!r} of jobs that {name} does not know?"
        confirm(arguments, question, "this permanently deletes payloads")
    report = sweep(
        store,
        app._runtime.offload.store,
        now=app._runtime.clock.now(),
        older_than=arguments.older_than,
        limit=arguments.limit,
        dry_run=arguments.dry_run,
    )
    printer = Printer()
    if arguments.json:
        printer.json(msgspec.structs.asdict(report))
        return Exit.OK
    verb = "would be deleted" if arguments.dry_run else "deleted"
    printer.line(
        f"{counted(report.deleted, 'payload')} {verb} ({report.size:,} bytes); "
        f"{report.kept:,} kept, {report.young:,} too recent to delete"
    )
    if not report.complete:
        printer.line(f"  more remain: run it again (--limit {arguments.limit})")
    return Exit.OK
