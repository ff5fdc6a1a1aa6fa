"""Start a Celery app's worker with ``taskmq``, and a native app's with ``celery``."""

from __future__ import annotations

import argparse
import logging
import os
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeGuard

from taskmq import App, ConfigError

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["is_native_app", "run_celery_app", "run_native_app"]

POOLS = {"processes": "prefork", "threads": "threads", "solo": "solo", "asyncio": "asyncio"}
SAME_FLAGS = {name: f"--{name}" for name in ("logfile", "pidfile", "uid", "gid")}
CELERY_FLAGS = {
    **SAME_FLAGS,
    "task_timeout": "--soft-time-limit",
    "task_hard_timeout": "--time-limit",
    "concurrency": "--concurrency",
    "name": "--hostname",
    "max_jobs_per_child": "--max-tasks-per-child",
    "log_level": "--loglevel",
    "health_socket": "--health-socket",
    "health_port": "--health-port",
}
NATIVE_FLAGS = {
    **SAME_FLAGS,
    "soft_time_limit": "--task-timeout",
    "time_limit": "--task-hard-timeout",
    "concurrency": "--concurrency",
    "hostname": "--name",
    "max_tasks_per_child": "--max-jobs-per-child",
    "schedule": "--celery-beat-file",
    "schedule_filename": "--celery-beat-file",
    "taskmq_health_socket": "--health-socket",
    "taskmq_health_port": "--health-port",
    "taskmq_stuck_after": "--stuck-after",
}
NATIVE_ONLY = (
    "start_method",
    "thread_limit",
    "until_idle",
    "once",
    "events",
    "log_format",
    "shutdown_timeout",
    "lease",
    "plugins",
)
WITHOUT_EFFECT = frozenset(
    {"optimization", "without_gossip", "without_mingle", "without_heartbeat", "beat"}
    | {"heartbeat_interval", "max_interval", "prefetch_multiplier", "task_events"}
    | {"disable_prefetch"}
)
"""Celery's options that a native worker or scheduler has no use for."""
DEFAULT_SCHEDULER = "celery.beat:PersistentScheduler"


def run_celery_app(app: Celery, command: str, arguments: argparse.Namespace) -> int:
    """``taskmq worker`` or ``taskmq beat`` for a Celery app. Raises `ConfigError`."""
    given = {name: value for name, value in vars(arguments).items() if value not in (None, False)}
    for name in NATIVE_ONLY:
        if given.get(name):
            flag = f"--{name.replace('_', '-')}"
            raise ConfigError(f"{flag} needs a taskmq.App, and this is a Celery app: leave it out")
    argv = [f"{flag}={given[name]}" for name, flag in CELERY_FLAGS.items() if name in given]
    if "detach" in given:
        raise ConfigError(f"--detach needs a taskmq.App: use `celery {command} --detach`")
    if command == "beat":
        return _start(app, ["beat", *argv])
    if "health_socket" in given or "health_port" in given:
        argv.append(f"--stuck-after={arguments.stuck_after}")
    if "metrics" in given:
        os.environ["TASKMQ_METRICS"] = given["metrics"]
    if "queues" in given:
        argv.append(f"--queues={','.join(given['queues'])}")
    if "exclude_queues" in given:
        argv.append(f"--exclude-queues={','.join(given['exclude_queues'])}")
    if "purge" in given:
        argv.append("--purge")
    if "node" in given and "name" not in given:
        argv.append(f"--hostname={given['node']}")
    if "pool" in given:
        if given["pool"] not in POOLS:
            raise ConfigError(f"a Celery app's pool is one of {', '.join(POOLS)}")
        argv.append(f"--pool={POOLS[given['pool']]}")
    if "max_memory_per_child" in given:
        argv.append(f"--max-memory-per-child={given['max_memory_per_child'] // 1024}")
    if "autoscale" in given:
        argv.append("--autoscale={1},{0}".format(*given["autoscale"]))
    if "no_scheduler" in given or not _has_shared_schedule(app):
        return _start(app, ["worker", *argv])
    # The last runs are in the store, so each worker's schedule file can be a temporary one.
    with tempfile.TemporaryDirectory(prefix="taskmq-beat-") as folder:
        return _start(app, ["worker", *argv, "--beat", f"--schedule={Path(folder, 'schedule')}"])


def _start(app: Any, argv: list[str]) -> int:
    return int(app.start(argv) or 0)


def _has_shared_schedule(app: Celery) -> bool:
    """Whether the app has periodic tasks that several beats can send without duplicates."""
    app.loader.import_default_modules()
    app.finalize(auto=True)
    if not app.conf.beat_schedule or app.conf.beat_scheduler != DEFAULT_SCHEDULER:
        return False
    from celery._bridge.control.beat_state import LastRuns

    return bool(LastRuns(app).is_shared)


def is_native_app(app: object) -> TypeGuard[App]:
    """Whether ``celery -A`` has found a `taskmq.App`."""
    return isinstance(app, App)


def run_native_app(app: App, spec: str, command: str, given: Mapping[str, Any]) -> int:
    """``celery worker`` or ``celery beat`` for a native app; ``given`` are the options that were
    set. Raises `ConfigError` for an option that the native command does not have."""
    argv = [command, "--app", _path_of(app, spec), f"--node={given.get('hostname', 'celery')}"]
    for name, value in given.items():
        argv += _native_arguments(name, value)
    if command == "worker" and not given.get("beat"):
        argv.append("--no-scheduler")
    from taskmq.frontend.commands import main

    return int(main(argv))


def _native_arguments(name: str, value: Any) -> list[str]:
    if name in WITHOUT_EFFECT:
        return []
    if name in NATIVE_FLAGS:
        return [f"{NATIVE_FLAGS[name]}={value}"]
    if name == "scheduler":
        from taskmq.frontend.commands import check_scheduler

        check_scheduler(value)
        return []
    if name in ("detach", "purge"):
        return [f"--{name}"]
    if name == "executable" and value == sys.executable:  # `celery multi` passes it
        return []
    if name == "exclude_queues":
        return [f"--exclude-queues={','.join(value)}"]
    if name == "taskmq_reload":
        return ["--reload"]
    if name == "loglevel":
        levels = {logging.DEBUG: "debug", logging.INFO: "info", logging.WARNING: "warning"}
        return [f"--log-level={levels.get(value, 'error')}"]
    if name == "queues":
        return [f"--queues={','.join(value)}"]
    if name == "max_memory_per_child":
        return [f"--max-memory-per-child={value * 1024}"]
    if name == "autoscale":
        return ["--autoscale={1},{0}".format(*value)]
    if name == "pool":
        shown = value if isinstance(value, str) else value.__module__.rpartition(".")[2]
        for native, celery in POOLS.items():
            if shown in (native, celery, celery.removesuffix("s")):
                return [f"--pool={native}"]
    raise ConfigError(
        f"--{name.replace('_', '-')} is not available with this value for a taskmq.App: "
        "see `taskmq worker --help`"
    )


def _path_of(app: App, spec: str) -> str:
    """``module:attribute`` of the app that Celery's looser lookup has found."""
    if ":" in spec:
        return spec
    for name in (spec, f"{spec}.celery", spec.rpartition(".")[0]):
        for attribute, value in vars(sys.modules.get(name, sys)).items():
            if value is app:
                return f"{name}:{attribute}"
    return spec
