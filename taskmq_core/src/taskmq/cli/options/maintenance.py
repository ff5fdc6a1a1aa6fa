"""Options of ``purge``, ``migrate-schema``, ``move``, ``payloads``, ``spool`` and ``outbox``."""

from __future__ import annotations

from typing import Any

from .common import AddCommand, add_json, add_yes, count, seconds

__all__ = [
    "add_maintenance_commands",
    "add_outbox_commands",
    "add_payload_commands",
    "add_spool_commands",
]


def add_maintenance_commands(commands: Any, add: AddCommand) -> None:
    purge = add(
        commands,
        "purge",
        "admin.purge",
        "delete the waiting jobs of a queue, or finished jobs",
        "taskmq purge --queue email",
        "taskmq purge --finished --older-than 1h",
    )
    purge.add_argument("-q", "--queue", help="the queue to purge")
    purge.add_argument(
        "--finished",
        action="store_true",
        help="delete finished jobs and their results instead; without --queue, of every queue",
    )
    purge.add_argument(
        "--older-than",
        type=seconds,
        metavar="SECONDS",
        help="with --finished: keep the jobs that finished more recently",
    )
    purge.add_argument(
        "--state",
        action="append",
        choices=("succeeded", "expired", "revoked", "skipped"),
        help="with --finished: a state to delete; repeatable (default: succeeded and expired)",
    )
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
    moving = add(
        commands,
        "move",
        "move.move",
        "copy jobs, keys and schedules from SQLite to PostgreSQL or Redis",
        "taskmq move sqlite:///jobs.db postgresql://app@db/jobs",
        "taskmq move sqlite:///jobs.db redis://cache:6379/0?namespace=shop",
    )
    moving.add_argument("source", metavar="FROM", help="the URL of the store to read")
    moving.add_argument("target", metavar="TO", help="the URL of the store to write")
    moving.add_argument(
        "--force",
        action="store_true",
        help="let the copied jobs run even if some have changed since they were copied",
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
    handlers = ("spool.list_spooled", "spool.flush_spool", "spool.discard_spooled")
    _add_backlog_commands(actions, add, "spool", handlers)


def add_outbox_commands(actions: Any, add: AddCommand) -> None:
    handlers = ("outbox.list_outbox", "outbox.flush_outbox", "outbox.discard_outbox")
    _add_backlog_commands(actions, add, "outbox", handlers)


def _add_backlog_commands(
    actions: Any, add: AddCommand, name: str, handlers: tuple[str, str, str]
) -> None:
    on_list, on_flush, on_discard = handlers
    listing = add(
        actions,
        "list",
        on_list,
        f"count the jobs in the {name} and list those the store refused",
        f"taskmq {name} list --app tasks:app",
    )
    add_json(listing)
    flush = add(
        actions,
        "flush",
        on_flush,
        f"send the jobs in the {name} to the store now; exit code 1 if any remain",
        f"taskmq {name} flush --app tasks:app",
        f"taskmq {name} flush --app tasks:app --refused",
    )
    flush.add_argument(
        "--refused", action="store_true", help="also retry jobs that the store refused"
    )
    add_json(flush)
    discard = add(
        actions,
        "discard",
        on_discard,
        f"delete jobs from the {name}",
        f"taskmq {name} discard --app tasks:app 01J8ZQ5V7K3N2M4P6R8T0W1X2Y",
    )
    discard.add_argument("ids", nargs="+", metavar="ID", help="ids of the jobs")
    add_yes(discard)
