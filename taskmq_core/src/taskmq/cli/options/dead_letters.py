"""Options of ``taskmq dlq``."""

from __future__ import annotations

from typing import Any

from .common import AddCommand, add_filters, add_json, add_steps, add_yes, count

__all__ = ["add_dlq_commands"]


def add_dlq_commands(actions: Any, add: AddCommand) -> None:
    listing = add(
        actions,
        "list",
        "dead_letters.list_letters",
        "list dead letters",
        "taskmq dlq list --queue email",
    )
    add_filters(listing)
    listing.add_argument(
        "--limit", type=count, default=50, metavar="N", help="list at most N (default: 50)"
    )
    add_json(listing)
    show = add(
        actions,
        "show",
        "dead_letters.show",
        "show one dead letter with its traceback",
        "taskmq dlq show 01HF7YAT00P1RHENHKJCXP1W2M",
    )
    show.add_argument("job", metavar="ID")
    add_steps(show)
    add_json(show)
    replay = add(
        actions,
        "replay",
        "dead_letters.replay",
        "enqueue dead letters again, optionally with new arguments",
        "taskmq dlq replay 01HF7YAT00P1RHENHKJCXP1W2M",
        """taskmq dlq replay 01HF7YAT00P1RHENHKJCXP1W2M --args '["right@b.com"]'""",
        "taskmq dlq replay 01HF7YAT00P1RHENHKJCXP1W2M --from-step charge",
        "taskmq dlq replay --all --queue email",
    )
    replay.add_argument("jobs", metavar="ID", nargs="*")
    replay.add_argument(
        "--all", action="store_true", help="replay all dead letters that match --queue and --task"
    )
    replay.add_argument(
        "-q", "--queue", help="with an ID: move the job to this queue; with --all: filter by queue"
    )
    replay.add_argument("--task", help="with --all: filter by task")
    replay.add_argument("--args", metavar="JSON", help="new positional arguments")
    replay.add_argument("--kwargs", metavar="JSON", help="new keyword arguments")
    replay.add_argument(
        "--from-step", metavar="NAME", help="run this step and all later ones again"
    )
    purge = add(
        actions,
        "purge",
        "dead_letters.purge_letters",
        "permanently delete dead letters",
        "taskmq dlq purge --queue email",
    )
    add_filters(purge)
    purge.add_argument("--all", action="store_true", help="delete all dead letters")
    add_yes(purge)
