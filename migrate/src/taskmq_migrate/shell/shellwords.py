"""Find the ``celery`` program, its subcommand, and installed packages in a shell command."""

from __future__ import annotations

import re
from itertools import pairwise

from .commands import ENTRY_POINT, Command

__all__ = [
    "ENTRY_POINT",
    "GLOBAL_WITH_VALUE",
    "PROGRAM_NAME",
    "SUBCOMMANDS",
    "celery_at",
    "packages_from",
    "subcommand_at",
]

PROGRAM_NAME = "celery"
PROGRAM = re.compile(r"(?:.*/)?celery|celery\.__main__\.main|\$\{?CELERY(?:_BIN)?\}?")
SUBCOMMANDS = frozenset(
    {
        "amqp",
        "beat",
        "call",
        "control",
        "events",
        "flower",
        "graph",
        "inspect",
        "list",
        "logtool",
        "migrate",
        "multi",
        "purge",
        "report",
        "result",
        "shell",
        "status",
        "upgrade",
        "worker",
    }
)
GLOBAL_WITH_VALUE = frozenset(
    {"-A", "-b", "--app", "--broker", "--config", "--loader", "--result-backend", "--workdir"}
)


def celery_at(command: Command) -> int | None:
    """The index of the ``celery`` word. It must be followed by a subcommand or an option."""
    for number, word in enumerate(command.words):
        if PROGRAM.fullmatch(word.value) and subcommand_at(command, number) is not None:
            return number
    return None


def subcommand_at(command: Command, celery: int) -> int | None:
    """The index of the subcommand, skipping the options before it."""
    position = celery + 1
    while position < len(command.words):
        value = command.words[position].value
        if not value.startswith("-"):
            return position if value in SUBCOMMANDS else None
        position += 2 if value in GLOBAL_WITH_VALUE else 1
    return None


def packages_from(command: Command) -> int:
    """The index of the first package in an install command; the word count in other commands."""
    values = [each.value.rpartition("/")[2] for each in command.words]
    for number, (one, other) in enumerate(pairwise(values)):
        if other == "install" and (one.startswith("pip") or one == "pipenv"):
            return number + 2
        if other == "add" and one in ("uv", "poetry", "pdm"):
            return number + 2
    return len(values)
