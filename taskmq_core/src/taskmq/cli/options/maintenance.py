"""Options of ``taskmq purge``, ``migrate-schema``, ``payloads`` and ``spool``."""

from __future__ import annotations

from typing import Any

from .common import (
    AddCommand,
    add_json,
    add_yes,
    count,
    seconds,
)

__all__ = ["add_maintenance_commands", "add_payload_commands", "add_spool_commands"]


def add_maintenance_commands(commands: Any, add: AddCommand) -> None:
    purge = add(
        commands,
        "purge",
        "admin.purge",
        "delete the waiting jobs of a queue",
        "taskmq purge --queue email",
    )
    purge.add_argument("-q", "--queue", required=True, help="the queue to purge")
    add_yes(purge)
    migrating = add(
        commands,
        "migrate-schema",
        "migrate_schema.migrate_schema",
        "create or upgrade the store's database tables",
        "taskmq migrate-schema --transport postgresql://app@db/jobs",
        "taskmq migrate-schema --check",
    )
    migrating.add_argument(
        "--check",
        action="store_true",
        help="list pending migrations without running them; exit code 1 if there are any",
    )


def add_payload_commands(actions: Any, add: AddCommand) -> None:
    collect = add(
        actions,
        "gc",
        "payloads.collect",
        "delete payloads whose jobs are no longer in the store",
        "taskmq payloads gc --app tasks:app --dry-run",
        "taskmq payloads gc --app tasks:app --yes",
    )
    collect.add_argument(
        "--older-than",
        type=seconds,
        default=3600.0,
        metavar="SECONDS",
        help="keep newer payloads, whose jobs may not be submitted yet (default: 3600)",
    )
    collect.add_argument(
        "--limit",
        type=count,
        default=10_000,
        metavar="N",
        help="maximum number of payloads in one run (default: 10000)",
    )
    collect.add_argument(
        "--dry-run", action="store_true", help="count the payloads without deleting them"
    )
    add_json(collect)
    add_yes(collect)


def add_spool_commands(actions: Any, add: AddCommand) -> None:
    listing = add(
        actions,
        "list",
        "spool.list_spooled",
        "count spooled jobs and list those the store refused",
        "taskmq spool list --app tasks:app",
    )
    add_json(listing)
    flush = add(
        actions,
        "flush",
        "spool.flush_spool",
        "send spooled jobs to the store now; exit code 1 if any remain",
        "taskmq spool flush --app tasks:app",
        "taskmq spool flush --app tasks:app --refused",
    )
    flush.add_argument(
        "--refused", action="store_true", help="also retry jobs that the store refused"
    )
    add_json(flush)
    discard = add(
        actions,
        "discard",
        "spool.discard_spooled",
        "delete jobs from the spool",
        "taskmq spool discard --app tasks:app 01J8ZQ5V7K3N2M4P6R8T0W1X2Y",
    )
    discard.add_argument("ids", nargs="+", metavar="ID", help="ids of the jobs")
    add_yes(discard)
