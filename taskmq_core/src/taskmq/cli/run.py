"""Commands that run a worker: ``worker``, ``dev``."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from taskmq import App, Config, ConfigError, __version__
from taskmq.base.environment import variable_value
from taskmq.base.text import counted, printable
from taskmq.base.urls import without_passwords
from taskmq.base.worker_names import unique_name
from taskmq.scheduler.embedded import EmbeddedScheduler
from taskmq.worker import Worker, WorkerHook

from .app_loading import child_factory, open_app, program_of, run_front_end
from .logging_setup import set_up_process
from .service import node_name
from .store_wait import wait_for_store
from .systemd import ServiceManager
from .worker_process import WorkerProcess

__all__ = ["dev", "worker"]

RELOAD_SHUTDOWN_TIMEOUT = 86_400.0
"""Seconds that running jobs get with ``--reload``, so that a restart does not interrupt one."""
SETTINGS = (
    "concurrency",
    "pool",
    "thread_limit",
    "lease",
    "shutdown_timeout",
    "log_format",
    "start_method",
    "max_jobs_per_child",
    "max_memory_per_child",
    "autoscale",
    "events",
    "metrics",
)


def worker(arguments: argparse.Namespace) -> int:
    """Run a worker until it is stopped, or with ``--until-idle`` until no job is left."""
    if arguments.reload and (code := _supervise()) is not None:
        return code
    if (code := run_front_end("worker", arguments)) is not None:
        return code
    app = open_app(arguments)
    with set_up_process(app, arguments):
        return _run(app, arguments, arguments.queues)


def dev(arguments: argparse.Namespace) -> int:
    """Run a development worker, which consumes every queue and logs verbosely."""
    if arguments.reload and (code := _supervise()) is not None:
        return code
    app = open_app(arguments)
    tasks = ", ".join(app.tasks.names()) or "no tasks"
    url = without_passwords(app.config.transport)
    _note(f"taskmq {__version__}, development: one worker on {url} for {tasks}")
    _note("Ctrl-C stops it" + ("" if arguments.reload else "; --reload restarts it on each edit"))
    with set_up_process(app, arguments):
        return _run(app, arguments, arguments.queues or app.queues())


def _supervise() -> int | None:
    """Run this command in a child, again after each edit. In that child, return ``None``."""
    from .reload import Supervisor, is_supervised, own_command  # imported only if needed

    return None if is_supervised() else Supervisor(own_command(), Path.cwd()).run()


def _run(app: App, arguments: argparse.Namespace, queues: Sequence[str] | None) -> int:
    if arguments.events is not None:
        app._runtime.write_events(app.config.replace(events=arguments.events).events)
    config = app.config.replace(**_settings(app, arguments), plugins=tuple(app.plugins.loaded))
    if arguments.exclude_queues:
        served = queues or app._runtime.front_end.default_worker_queues()
        if not (queues := [each for each in served if each not in arguments.exclude_queues]):
            raise ConfigError("--exclude-queues leaves no queue: name others with -Q")
    if arguments.task_timeout or arguments.task_hard_timeout:
        app.add_hook(_DefaultTimeouts(config, arguments.task_timeout, arguments.task_hard_timeout))
    _check_dependencies(app, queues or app._runtime.front_end.default_worker_queues())
    worker_process = WorkerProcess(
        ServiceManager.from_env(),
        grace=config.shutdown_timeout,
        stuck_after=arguments.stuck_after,
        ignore_repeated_sigterm=config.ignore_repeated_sigterm,
    )
    is_native = app._runtime.front_end.celery_settings() is None
    node = arguments.node or (None if is_native else "celery")
    made = Worker(
        app,
        queues=queues,
        name=arguments.name or (node and unique_name(node_name(node))),
        config=config,
        hook=worker_process,
        start_retries=None if config.wait_for_store else 0,
        scheduler=False,  # `_scheduler` adds one that knows the program's name
    )
    made._is_command = True
    front_end = app._runtime.front_end
    if front_end.child_factory is None and getattr(arguments, "loaded_app", None) is None:
        front_end.child_factory = child_factory(arguments)
    if app.config.wait_for_store:
        wait_for_store(app)
    if arguments.purge:
        _note(f"purged {counted(app.purge(*made.queues), 'job')}")
    if arguments.health_socket is not None or arguments.health_port is not None:
        from .probe import servers_for  # imported lazily: it loads socketserver

        worker_process.probes = servers_for(
            arguments.health_socket, arguments.health_port, worker_process.health
        )
    for warning in _warnings(app, made.queues):
        _note(f"warning: {warning}")
    with app, worker_process.managing(made), _scheduler(app, arguments, worker_process):
        return worker_process.leave(made.run_until_idle() if arguments.until_idle else made.run())


class _DefaultTimeouts(WorkerHook):
    """Applies ``--task-timeout`` and ``--task-hard-timeout``."""

    def __init__(self, config: Config, timeout: float | None, hard_timeout: float | None) -> None:
        for name, given, setting in (
            ("timeout", timeout, config.task_timeout),
            ("hard timeout", hard_timeout, config.task_hard_timeout),
        ):
            if given and setting and given != setting:
                _note(
                    f"warning: this worker's {name} of {given:g} s has no effect: the app's "
                    f"settings give each job one of {setting:g} s. Remove one of the two"
                )
        if hard_timeout and config.names_pool and config.pool != "processes":
            _note(f"warning: a hard timeout has no effect in the {config.pool} pool")
        is_too_late = timeout and hard_timeout and timeout >= hard_timeout
        self._limits = (None if is_too_late else timeout, hard_timeout)

    def on_ready(self, worker: Worker) -> None:
        for name in worker.app.tasks.names():
            worker.limit_time(name, *self._limits)


@contextmanager
def _scheduler(
    app: App, arguments: argparse.Namespace, worker_process: WorkerProcess
) -> Iterator[None]:
    """Run a scheduler alongside the worker, unless it is disabled."""
    if arguments.no_scheduler or arguments.until_idle:
        yield
        return
    beside = EmbeddedScheduler(app, program_of(arguments), arguments.celery_beat_file)
    app.add_hook(beside)
    worker_process.on_stopping = beside.stop
    try:
        yield
    finally:
        beside.close()


def _settings(app: App, arguments: argparse.Namespace) -> dict[str, Any]:
    given = {name: getattr(arguments, name) for name in SETTINGS}
    settings = {name: value for name, value in given.items() if value is not None}
    if arguments.reload:
        settings.setdefault("shutdown_timeout", RELOAD_SHUTDOWN_TIMEOUT)
    lease = settings.get("lease", app.config.lease)
    if 0 < lease < app.config.heartbeat_interval:
        settings["heartbeat_interval"] = lease / 3  # the heartbeat must fit within the lease
    return settings


def _task_queues(app: App) -> dict[str, str]:
    """The queues that tasks name, each with one of these tasks."""
    return {task.policy.queue: task.name for task in app.tasks if task.policy.queue}


def _check_dependencies(app: App, served: Sequence[str]) -> None:
    """Raise `ConfigError` if a task would get FastAPI's marker in place of a value."""
    if "fastapi" not in sys.modules:
        return
    for task in app.tasks:
        is_served = app.routing.usual_queue(task, app.config.default_queue) in (*served, None)
        if is_served and "Depends(" in str(task._taskmq_spec.call_signature):
            raise ConfigError(
                f"nothing resolves Depends() in task {task.name}: point --app at the module that "
                "calls setup_taskmq, or list that module in App(include=...)"
            )


def _warnings(app: App, served: Sequence[str]) -> list[str]:
    warnings = []
    if not len(app.tasks):
        warnings.append("the app has no tasks: every job will be parked")
    for queue, task in sorted(_task_queues(app).items()):
        if queue not in served:
            more = ",".join([*served, queue])
            warnings.append(
                f"{task} has queue {queue!r}, which this worker does not consume (-Q {more})"
            )
    if not app.transport.capabilities.shared:
        url = without_passwords(app.config.transport)
        warnings.append(f"{url} is local to this process: jobs of other processes do not arrive")
    return warnings + _unread_variables(app.config)


def _unread_variables(config: Config) -> list[str]:
    """Warnings for environment variables that differ from a `Config` that did not read them."""
    environment = Config.from_env()
    return [
        f"{variable} has no effect: the app sets its Config itself ({name}="
        f"{without_passwords(repr(getattr(config, name)))}); Config.from_env(...) would read it"
        for variable, name in Config.environment_variables().items()
        if name != "plugins"  # the command line loads them
        and variable_value(os.environ, variable)
        and getattr(environment, name) != getattr(config, name)
    ]


def _note(text: str) -> None:
    """Write a message to standard error, apart from the command's output."""
    sys.stderr.write(f"taskmq: {printable(text)}\n")
