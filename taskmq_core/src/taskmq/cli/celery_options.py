"""``--celery-options``: read the options of ``worker`` and ``beat`` as Celery does.

The codemod adds this flag where a variable hides options or values from it.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterator, Sequence
from typing import NoReturn

from taskmq import ConfigError

__all__ = ["check_scheduler", "native_words"]

RENAMED = {
    ("-A", "--app"): "--app",
    ("--workdir",): "--workdir",
    ("-c", "--concurrency"): "--concurrency",
    ("-Q", "--queues"): "--queues",
    ("-f", "--logfile"): "--logfile",
    ("-l", "--loglevel"): "--log-level",
    ("-s", "--schedule", "--schedule-filename"): "--celery-beat-file",
    ("--max-tasks-per-child",): "--max-jobs-per-child",
    ("--soft-time-limit",): "--task-timeout",
    ("--time-limit",): "--task-hard-timeout",
    ("-X", "--exclude-queues"): "--exclude-queues",
}
VARIABLES = {
    ("-b", "--broker"): "CELERY_BROKER_URL",
    ("--result-backend",): "CELERY_RESULT_BACKEND",
    ("--config",): "CELERY_CONFIG_MODULE",
}
IGNORED_FLAGS = (
    *("-C", "--no-color", "-q", "--quiet", "--skip-checks", "--disable-prefetch"),
    *("-E", "--events", "--task-events"),
    *("--without-gossip", "--without-heartbeat", "--without-mingle"),
)
IGNORED = (
    "-O",
    "--optimization",
    "--heartbeat-interval",
    "--max-interval",
    "--prefetch-multiplier",
)
"""Like the flags, they ask for behaviour that taskmq always has or does not need."""
SCHEDULERS = (
    "celery.beat.PersistentScheduler",
    "django",
    "django_celery_beat.schedulers.DatabaseScheduler",
    "redbeat.RedBeatScheduler",
    "redbeat.schedulers.RedBeatScheduler",
)
"""taskmq's scheduler takes their place."""


class _Parser(argparse.ArgumentParser):
    def error(self, message: str) -> NoReturn:
        raise ConfigError(message)


def native_words(words: Sequence[str]) -> list[str]:
    """Translate a command line, and export the options that Celery turns into variables. Unknown
    words are left for the native parser, which refuses them by name. Raises `ConfigError`."""
    given, rest = _parser().parse_known_args(words)
    values = vars(given)
    os.environ.update({name: values[name] for name in VARIABLES.values() if values[name]})
    check_scheduler(given.scheduler)
    values["--app"] = values["--app"] or os.environ.get("CELERY_APP")
    rest += [
        f"{name}={values[name]}" for name in RENAMED.values() if values[name] not in (None, "", "0")
    ]
    if given.command == "worker" and not given.beat:
        rest.append("--no-scheduler")
    return [given.command, *rest, *_converted(given)]


def check_scheduler(name: str | None) -> None:
    """Raise `ConfigError` for a scheduler class whose schedules would be lost."""
    if name and name.replace(":", ".") not in SCHEDULERS:
        raise ConfigError(
            f"-S or --scheduler {name} is not available: taskmq has its own scheduler and no "
            "state file. Define the schedules in beat_schedule, and remove the option"
        )


def _parser() -> _Parser:
    parser = _Parser(add_help=False, allow_abbrev=False)
    parser.add_argument("command", choices=("worker", "beat"))
    for flags, name in (RENAMED | VARIABLES).items():
        parser.add_argument(*flags, dest=name)
    parser.add_argument("--celery-options", *IGNORED_FLAGS, action="store_true")
    parser.add_argument(*IGNORED)
    parser.add_argument("-B", "--beat", action="store_true")
    parser.add_argument("-D", "--detach", action="store_true")
    parser.add_argument("-P", "--pool")
    parser.add_argument("-S", "--scheduler")
    parser.add_argument("-n", "--hostname", default="celery@%h")
    parser.add_argument("--autoscale")
    parser.add_argument("--max-memory-per-child", type=int)
    return parser


def _converted(given: argparse.Namespace) -> Iterator[str]:
    yield f"--node={given.hostname}"
    if given.detach:
        yield "--detach"
    if given.pool:
        yield f"--pool={'processes' if given.pool == 'prefork' else given.pool}"
    if given.autoscale:
        most, _, least = given.autoscale.partition(",")
        bounds = [least or "0", most]
        if all(map(str.isdecimal, bounds)):
            bounds.sort(key=int)
        yield f"--autoscale={','.join(bounds)}"
    if given.max_memory_per_child:
        yield f"--max-memory-per-child={given.max_memory_per_child}K"
