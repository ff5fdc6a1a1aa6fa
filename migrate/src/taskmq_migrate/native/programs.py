"""Translate ``celery`` command lines to ``taskmq`` command lines."""

from __future__ import annotations

import re
import string
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise

from taskmq_migrate.commands import Command
from taskmq_migrate.document import Document
from taskmq_migrate.facts import Facts
from taskmq_migrate.model import Edit
from taskmq_migrate.problems import Unclear
from taskmq_migrate.shellwords import GLOBAL_WITH_VALUE, PROGRAM_NAME

from .djangoapps import DATABASE_SCHEDULERS

__all__ = ["Rewriting", "rewritten"]

LEVELS = {
    **{each: each for each in ("debug", "info", "warning", "error", "critical")},
    "fatal": "critical",
    "warn": "warning",
}
POOLS = {"prefork": "processes", "processes": "processes", "threads": "threads", "solo": "solo"}
GREEN_POOLS = frozenset({"eventlet", "gevent"})
REDIRECTION = re.compile(r"\d*[<>]")
LONG = {
    "-A": "--app",
    "-B": "--beat",
    "-C": "--no-color",
    "-D": "--detach",
    "-E": "--task-events",
    "-I": "--include",
    "-O": "--optimization",
    "-P": "--pool",
    "-Q": "--queues",
    "-X": "--exclude-queues",
    "-b": "--broker",
    "-c": "--concurrency",
    "-f": "--logfile",
    "-l": "--loglevel",
    "-n": "--hostname",
    "-q": "--quiet",
    "-s": "--schedule",
    "--maxmemperchild": "--max-memory-per-child",
    "--maxtasksperchild": "--max-tasks-per-child",
    "--events": "--task-events",
}
FLAGS = frozenset(
    {
        "--beat",
        "--detach",
        "--discard",
        "--no-color",
        "--purge",
        "--quiet",
        "--skip-checks",
        "--task-events",
        "--without-gossip",
        "--without-heartbeat",
        "--without-mingle",
    }
)
# Options for behaviour that taskmq always has, or does not need.
DROPPED = {
    "worker": frozenset(
        {
            "--beat",
            "--heartbeat-interval",
            "--no-color",
            "--optimization",
            "--prefetch-multiplier",
            "--quiet",
            "--skip-checks",
            "--task-events",
            "--without-gossip",
            "--without-heartbeat",
            "--without-mingle",
        }
    ),
    "beat": frozenset({"--max-interval", "--no-color", "--quiet", "--skip-checks"}),
}
SHORT = {"-n": "--name"}
"""Options with the same short form in both programs, but different long forms."""
RENAMED = {
    "--app": "--app",
    "--concurrency": "--concurrency",
    "--loglevel": "--log-level",
    "--max-tasks-per-child": "--max-jobs-per-child",
    "--queues": "--queues",
    "--schedule": "--celery-beat-file",
}
WHY_NOT = {
    "--broker": "set CELERY_BROKER_URL instead",
    "--detach": "taskmq stays in the foreground; start it with a service manager",
    "--exclude-queues": "list the queues to serve with -Q",
    "--include": "list the modules in the app's include=",
    "--logfile": "taskmq logs to stderr; redirect that",
    "--purge": "run `taskmq purge --queue QUEUE` before the worker",
    "--scheduler": "taskmq has its own scheduler; move the entries to app.schedule(...)",
    "--soft-time-limit": "set task_soft_time_limit in the app's settings instead",
    "--time-limit": "set task_time_limit in the app's settings instead",
    "--uid": "let a service manager choose the user",
    "--workdir": "change to that folder before the command",
}
COMMANDS = {
    "call": "use `taskmq call TASK`",
    "control": "use `taskmq pause`, `taskmq resume` or `taskmq revoke`",
    "events": "use worker --events, or app.add_sink(...)",
    "flower": "Flower needs Celery's events; run the dashboard with `taskmq web`",
    "inspect": "use `taskmq status`, or `taskmq health --socket PATH` for probes",
    "multi": "start each `taskmq worker` with a service manager",
    "purge": "use `taskmq purge --queue QUEUE`",
    "shell": "import the app in a Python shell",
}


@dataclass
class Rewriting:
    """Edits for one command, word by word."""

    edits: list[Edit] = field(default_factory=list)
    assumption: str = ""
    """Why the new command may behave differently, which makes the conversion unsafe."""


@dataclass(frozen=True)
class _Option:
    name: str
    value: str | None
    first: int
    last: int
    joined: bool


def rewritten(file: Document, command: Command, celery: int, place: int) -> Rewriting:
    """``celery … worker …`` as ``taskmq … worker …``. Raises `Unclear`."""
    name = command.words[place].value
    if name not in DROPPED and name != "status":
        why = COMMANDS.get(name, "see `taskmq --help`")
        raise Unclear(f"celery {name} cannot be converted: {why}")
    program = command.words[celery]
    head = program.value.removesuffix(PROGRAM_NAME)
    if not program.value.endswith(PROGRAM_NAME):
        raise Unclear("a variable names the program; write celery here")
    made = Rewriting()
    _put(file, command, celery, f"{head}taskmq", made)
    options = list(_options(command, celery, place))
    for option in options:
        _option(file, command, name, option, made)
    given = {each.name for each in options}
    if "--app" not in given:
        raise Unclear("name the app with -A module:app")
    if name == "worker":
        # A Celery worker runs no scheduler without -B.
        _add(file, command, place, [] if "--beat" in given else ["--no-scheduler"], made)
    return made


def _add(file: Document, command: Command, place: int, words: list[str], made: Rewriting) -> None:
    """Insert words after the subcommand, in the style of the words around it."""
    spans, gap, quote = [each.span for each in command.words], " ", ""
    if command.listed and words:
        gaps = [file.text[one.end : two.start] for one, two in pairwise(spans)][place - 1 :]
        gap = next((each for each in gaps[:2] if re.fullmatch(r",\s*|\s+-\s+", each)), "")
        if not gap:
            raise Unclear(f"add {' '.join(words)} to the command, and call taskmq")
        quote = file.text[spans[place].start].strip(string.ascii_letters)
    text = "".join(f"{gap}{quote}{each}{quote}" for each in words)
    made.edits.append(file.insert(spans[place].end, text))


def _options(command: Command, celery: int, place: int) -> Iterator[_Option]:
    words = command.words
    position = celery + 1
    while position < len(words):
        text = words[position].value
        if position == place:
            position += 1
            continue
        if not command.listed and REDIRECTION.match(text):
            position += 2 if text.endswith((">", "<")) else 1
            continue
        if text == "--" or not text.startswith("-"):
            raise Unclear(f"{text}: move this to the app's settings")
        if text.startswith("--"):
            name, equals, value = text.partition("=")
        else:
            name, value, equals = text[:2], text[2:], text[2:]
        name = LONG.get(name, name)
        if name in FLAGS and not equals:
            yield _Option(name, None, position, position, joined=False)
            position += 1
        elif equals:
            yield _Option(name, value, position, position, joined=True)
            position += 1
        elif position + 1 < len(words) or name in GLOBAL_WITH_VALUE:
            if position + 1 >= len(words):
                raise Unclear(f"{name} needs a value")
            yield _Option(name, words[position + 1].value, position, position + 1, joined=False)
            position += 2
        else:
            raise Unclear(f"{name}: taskmq has no such option")


def _option(
    file: Document, command: Command, program: str, option: _Option, made: Rewriting
) -> None:
    if option.name == "--pidfile" and option.value:
        made.assumption = "taskmq writes no pid file"
    is_scheduler = option.name == "--scheduler" or (program, option.name) == ("beat", "-S")
    is_installed_app = is_scheduler and option.value in DATABASE_SCHEDULERS  # TMQ185
    if option.name in DROPPED.get(program, ()) or option.name == "--pidfile" or is_installed_app:
        for each in range(option.first, option.last + 1):
            _drop(file, command, each, made)
        return
    name, value = RENAMED.get(option.name, ""), option.value or ""
    if option.name == "--app":
        value = _app(file.facts, value, made)
    elif option.name == "--loglevel":
        value = _level(value)
    elif option.name == "--pool":
        name, value = "--pool", _pool(value, made)
    elif option.name == "--hostname":
        name, value = "--name", value.partition("@")[0]
        if "%" in value or not value:
            for each in range(option.first, option.last + 1):
                _drop(file, command, each, made)
            return
    elif option.name == "--max-memory-per-child":
        name, value = option.name, f"{_digits(option.name, value)}K"
    elif option.name == "--autoscale":
        most, _, least = value.partition(",")
        name = option.name
        value = f"{_digits(name, least or '0')},{_digits(name, most)}"
    elif not name:
        why = WHY_NOT.get(option.name, "taskmq has no such option")
        raise Unclear(f"{option.name}: {why}")
    if option.joined:
        _put(file, command, option.first, f"{name}={value}", made)
        return
    written = command.words[option.first].value
    if name not in (written, LONG.get(written), SHORT.get(written)):
        _put(file, command, option.first, name, made)
    if value != option.value:
        _put(file, command, option.last, value, made)


def _app(facts: Facts, value: str, made: Rewriting) -> str:
    found = facts.app_path(value)
    if found is None:
        made.assumption = f"{value} is not an app of this repository"
        return value
    return found


def _level(value: str) -> str:
    if "$" in value or "{" in value:
        return value
    level = LEVELS.get(value.lower())
    if level is None:
        raise Unclear(f"--log-level: there is no level {value}")
    return level


def _pool(value: str, made: Rewriting) -> str:
    if value in GREEN_POOLS:
        made.assumption = f"{value} becomes threads, and nothing is monkey-patched"
        return "threads"
    if value not in POOLS:
        raise Unclear(f"--pool: {value} has no counterpart; pools are {', '.join(POOLS)}, asyncio")
    return POOLS[value]


def _digits(name: str, value: str) -> str:
    if not value.isdigit():
        raise Unclear(f"{name}: its value is not written out here")
    return value


def _put(file: Document, command: Command, number: int, text: str, made: Rewriting) -> None:
    """Replace a word, keeping its quotes."""
    span = command.words[number].span
    source = file.source(span)
    quote = source[0] if source[0] in "'\"" and source.endswith(source[0]) else ""
    if f"{quote}{text}{quote}" != source:
        made.edits.append(file.replace(span, f"{quote}{text}{quote}"))


def _drop(file: Document, command: Command, number: int, made: Rewriting) -> None:
    """Remove a word and the separator before it."""
    start, end = command.words[number - 1].span.end, command.words[number].span.end
    if "#" in file.text[start : command.words[number].span.start]:
        raise Unclear("the command contains a comment")
    made.edits.append(Edit(start, end, ()))
