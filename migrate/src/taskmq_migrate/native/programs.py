"""Translate ``celery`` command lines to ``taskmq`` command lines."""

from __future__ import annotations

import re
from dataclasses import replace

from taskmq_migrate.index.facts import Facts
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.problems import Unclear
from taskmq_migrate.shell.commands import Command
from taskmq_migrate.shell.shellwords import ENTRY_POINT, PROGRAM_NAME

from .commandedits import COMPUTED, HIDDEN, Option, Rewriting, options_of
from .djangoapps import DATABASE_SCHEDULERS
from .flower import app_option, to_web
from .settings import REDBEAT

__all__ = ["StillStarts", "rewritten"]

LEVELS = {
    **{each: each for each in ("debug", "info", "warning", "error", "critical")},
    "fatal": "critical",
    "warn": "warning",
}
POOLS = {"prefork": "processes", "processes": "processes", "threads": "threads", "solo": "solo"}
THIS_HOST = re.compile(r"(?:.*@)?(?:\$+\{?HOSTNAME\}?|\$+\(hostname\)|`hostname`)")
NOT_IN_MULTI = re.compile(r"gevent|eventlet| (?:-[IS]|--include|--statedb|--umask|-- )")
"""The options with which ``celery multi`` cannot start a native worker."""
COLD_SHUTDOWN = "REMAP_SIGTERM=SIGQUIT"
"""With this variable, SIGTERM stops a Celery worker without waiting for its tasks."""
# Options for behaviour that taskmq always has, or does not need.
DROPPED = {
    "worker": frozenset(
        {
            "--beat",
            "--disable-prefetch",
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
RENAMED = {
    **{each: each for each in ("--concurrency", "--exclude-queues", "--queues")},
    **{each: each for each in ("--gid", "--logfile", "--pidfile", "--uid")},
    "--loglevel": "--log-level",
    "--max-tasks-per-child": "--max-jobs-per-child",
    "--schedule": "--celery-beat-file",
    "--soft-time-limit": "--task-timeout",
    "--time-limit": "--task-hard-timeout",
}
AT_RUN_TIME = "--celery-options"
"""With this flag, taskmq translates the options itself."""
EXPORTED = ("--broker", "--config", "--result-backend")
FILES = ("--logfile", "--pidfile")
VALUE_DIFFERS = ("--autoscale", "--max-memory-per-child", "--pool", "--scheduler", "-S", *FILES)
REPLACED_SCHEDULERS = (
    *DATABASE_SCHEDULERS,  # TMQ185
    "celery.beat.PersistentScheduler",
    *REDBEAT,
)
TIME_LIMITS = (
    "task_time_limit and task_soft_time_limit, if set, override a worker's options, as in Celery "
    "5.7; before 5.7, the options came first"
)
MANAGEMENT = (
    "this is a management command: check that it starts the converted app, then put "
    "`# taskmq-migrate: ignore[TMQ150]` above this line"
)
WHY_NOT = {
    "--broker": "set CELERY_BROKER_URL instead",
    "--include": "list the modules in the app's include=",
    "--scheduler": "taskmq has its own scheduler; move the entries to beat_schedule, and remove it",
    "--statedb": "taskmq keeps revocations in its store; remove the option",
}
COMMANDS = {
    "call": "call the task's delay() with `python -c`",
    "control": "use `taskmq -A APP` with `pause QUEUE`, `resume QUEUE` or `revoke ID`",
    "events": "use `taskmq -A APP web`",
    "inspect": "use `taskmq -A APP status`, or `celery inspect ping` for probes",
    "multi": "start each worker with a service manager, or with --detach",
    "purge": "use `taskmq -A APP purge --queue QUEUE --yes`",
    "shell": "import the app in a Python shell",
}


class StillStarts(Unclear):
    """A command that cannot be converted, but starts a native app through the celery package."""


def rewritten(file: Document, command: Command, celery: int, place: int) -> Rewriting:
    """``celery … worker …`` as ``taskmq … worker …``. Raises `Unclear`."""
    words = [each.value for each in command.words]
    name = words[place]
    if celery and words[celery - 1].endswith(("manage.py", "django-admin")):
        raise StillStarts(MANAGEMENT)
    if name == "multi" and not NOT_IN_MULTI.search(" ".join(words)):
        raise StillStarts(f"celery multi needs taskmq's celery package: {COMMANDS[name]}")
    ping = words.index("ping", place) if name == "inspect" and "ping" in words[place:] else None
    if name not in (*DROPPED, "flower", "status") and ping is None:
        why = COMMANDS.get(name, "see `taskmq --help`")
        raise Unclear(f"celery {name} cannot be converted: {why}")
    made = Rewriting(file, command)
    options = list(options_of(command, celery, place, ping or place))
    given = {each.name for each in options}
    for option in options:
        if option.name == "--app":
            made.set(option, option.name, _app(file.facts, option.value or "", made))
    others = [each for each in options if each.name not in ("--app", "--workdir")]
    if name == "flower":
        to_web(made, place, options)
    elif ping is not None:
        made.put(place, "ping")
        made.add(place, *(() if "--app" in given else app_option(file.facts)))
        made.drop(ping, ping)
        for option in others:
            _ping_option(option, made)
    elif name == "status":
        made.add(place, *(() if "--app" in given else app_option(file.facts)))
        for option in others:
            _option(name, option, made)
    else:
        if not options and "CELERY_APP" not in file.text:
            raise StillStarts("name the app with -A module:app, and apply again")
        if "--app" not in given and HIDDEN not in given:
            made.notice = "a command without -A needs CELERY_APP or TASKMQ_APP"
        is_cold = name == "worker" and COLD_SHUTDOWN in words[:celery]
        is_complete = "--app" in given and not command.is_continued
        added = _service_options(name, others, made, is_complete=is_complete)
        made.add(place, *added, *(("--shutdown-timeout", "1") if is_cold else ()))
    made.put(celery, _program(words[celery]))
    return made


def _service_options(
    program: str, options: list[Option], made: Rewriting, *, is_complete: bool
) -> tuple[str, ...]:
    """Convert the options of a worker or a scheduler, and return the flags to add."""
    given = {each.name for each in options}
    has_limit = not given.isdisjoint(("--time-limit", "--soft-time-limit"))
    if has_limit and not made.file.facts.release(made.file.path).follows_56:
        made.notice = TIME_LIMITS
    known = [each for each in options if not _needs_run_time(each)]
    if is_complete and known == options:
        for option in options:
            _option(program, option, made)
        return ("--no-scheduler",) if program == "worker" and "--beat" not in given else ()
    checked = Rewriting(made.file, made.command)  # its edits are not needed
    for option in known:
        _option(program, option, made if option.name in ("--scheduler", "-S") else checked)
    return (AT_RUN_TIME,)


def _needs_run_time(option: Option) -> bool:
    value = option.value or ""
    if option.name in (HIDDEN, *EXPORTED) or (option.name in FILES and "%" in value):
        return True
    if option.name in RENAMED and value == "0":  # Celery takes it for the default
        return True
    return option.name in VALUE_DIFFERS and COMPUTED.search(value) is not None


def _program(word: str) -> str:
    if word == ENTRY_POINT:
        return "taskmq.__main__.main"
    if not word.endswith(PROGRAM_NAME):
        raise StillStarts("a variable names the program; write celery here, and apply again")
    return f"{word.removesuffix(PROGRAM_NAME)}taskmq"


def _ping_option(option: Option, made: Rewriting) -> None:
    if option.name == "--timeout":
        made.set(option, option.name)
    elif option.name == "--destination" and THIS_HOST.fullmatch(option.value or ""):
        made.put(option.first, "--local")
        made.drop(option.first + 1, option.last)
    elif option.name in ("--no-color", "--quiet"):
        made.drop(option.first, option.last)
    else:
        raise Unclear(f"{option.name}: `taskmq ping` takes only --local and --timeout")


def _option(program: str, option: Option, made: Rewriting) -> None:
    if option.name in ("--detach", "--purge"):
        made.put(option.first, option.name)
        return
    if option.name == "-S":
        option = replace(option, name="--scheduler" if program == "beat" else "--statedb")
    scheduler = (option.value or "").replace(":", ".") if option.name == "--scheduler" else None
    is_replaced = scheduler in REPLACED_SCHEDULERS
    is_empty = option.name in FILES and not option.value
    if option.name in DROPPED.get(program, ()) or is_empty or is_replaced:
        made.drop(option.first, option.last)
        return
    name, value = RENAMED.get(option.name, ""), option.value or ""
    if option.name == "--loglevel":
        value = _level(value)
    elif option.name == "--pool":
        name, value = "--pool", _pool(value)
    elif option.name == "--hostname":
        name = "--node"
        if not value:
            made.drop(option.first, option.last)
            return
    elif option.name == "--max-memory-per-child":
        name, value = option.name, f"{_digits(option.name, value)}K"
    elif option.name == "--autoscale":
        most, _, least = value.partition(",")
        name = option.name
        value = f"{_digits(name, least or '0')},{_digits(name, most)}"
    elif not name:
        why = WHY_NOT.get(option.name, "taskmq has no such option; remove it")
        raise Unclear(f"{option.name}: {why}")
    made.set(option, name, value)


def _app(facts: Facts, value: str, made: Rewriting) -> str:
    if found := facts.app_path(value):
        return found
    # taskmq searches for the app as Celery does, also from another working directory.
    is_own = f".{value.replace(':', '.')}." in f".{facts.only_app}."
    if not is_own and not COMPUTED.search(value):
        made.assumption = f"{value} is not known to name an app of this repository"
    return value


def _level(value: str) -> str:
    if COMPUTED.search(value):
        return value
    level = LEVELS.get(value.lower())
    if level is None:
        raise Unclear(f"--log-level: there is no level {value}")
    return level


def _pool(value: str) -> str:
    if value not in POOLS:
        raise Unclear(f"--pool: {value} has no counterpart; use prefork, threads or solo")
    return POOLS[value]


def _digits(name: str, value: str) -> str:
    if not value.isdigit():
        raise Unclear(f"{name}: {value!r} is not a number")
    return value
