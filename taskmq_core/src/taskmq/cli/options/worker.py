"""Options of ``taskmq worker``, ``dev``, ``beat`` and ``health``."""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

from taskmq.base.stall_detection import STUCK_AFTER
from taskmq.logs import LEVELS

from .common import AddCommand, count, duration, int_range, interval, name_list, seconds, size

__all__ = ["add_worker_commands"]


def add_worker_commands(commands: Any, add: AddCommand) -> None:
    _worker_arguments(
        add(
            commands,
            "worker",
            "run.worker",
            "run a worker",
            "taskmq worker --app tasks:app",
            "taskmq worker -Q email,default -c 8",
            "taskmq worker --until-idle --events stdout",
        ),
        log_level="info",
    )
    _worker_arguments(
        add(
            commands, "dev", "run.dev", "run a worker for development", "taskmq dev --app tasks:app"
        ),
        log_level="debug",
    )
    _beat_arguments(
        add(
            commands,
            "beat",
            "beat.beat",
            "run the scheduler without a worker",
            "taskmq beat --app tasks:app",
            "taskmq beat --transport postgresql://app@db/jobs",
        )
    )
    _health_arguments(
        add(
            commands,
            "health",
            "probe.health",
            "check a worker's liveness or readiness",
            "taskmq health --socket /run/taskmq.sock",
            "taskmq health --socket /run/taskmq.sock --ready",
        )
    )


def _worker_arguments(parser: argparse.ArgumentParser, *, log_level: str) -> None:
    parser.add_argument(
        "-Q",
        "--queues",
        type=name_list,
        metavar="NAMES",
        help="queues to consume, e.g. email,default",
    )
    parser.add_argument(
        "-c", "--concurrency", type=int, metavar="N", help="number of jobs to run at the same time"
    )
    parser.add_argument(
        "-P", "--pool", metavar="POOL", help="solo, threads, processes, asyncio or plugin:NAME"
    )
    parser.add_argument(
        "--thread-limit", type=count, metavar="N", help="most threads for plain (not async) tasks"
    )
    parser.add_argument(
        "--exclude-queues", type=name_list, metavar="NAMES", help="queues not to consume"
    )
    parser.add_argument(
        "--purge", action="store_true", help="first delete the waiting jobs of the worker's queues"
    )
    parser.add_argument(
        "--task-timeout", type=interval, metavar="SECONDS", help="timeout of jobs that have none"
    )
    parser.add_argument(
        "--task-hard-timeout",
        type=interval,
        metavar="SECONDS",
        help="hard timeout of jobs that have none",
    )
    _process_pool_arguments(parser)
    _service_arguments(parser)
    parser.add_argument("-n", "--name", help="worker name, shown in logs and in taskmq status")
    parser.add_argument(
        "--until-idle", "--once", action="store_true", help="exit when no job is ready or running"
    )
    parser.add_argument(
        "--no-scheduler", action="store_true", help="do not run the scheduler in this worker"
    )
    _celery_beat_file(parser)
    parser.add_argument(
        "--events",
        metavar="WHERE",
        help="event destination: stdout or stderr (JSON lines), otel, plugin:NAME or none",
    )
    parser.add_argument(
        "--metrics",
        metavar="[HOST:]PORT",
        help="serve Prometheus metrics (default host: 127.0.0.1)",
    )
    parser.add_argument(
        "--log-level",
        type=_log_level,
        choices=LEVELS,
        default=log_level,
        metavar="LEVEL",
        help="minimum level to log (default: %(default)s)",
    )
    parser.add_argument(
        "--log-format", choices=("json", "pretty"), metavar="FORMAT", help="json or pretty"
    )
    parser.add_argument(
        "--shutdown-timeout",
        type=duration,
        metavar="SECONDS",
        help="time that running jobs get to finish at shutdown",
    )
    parser.add_argument(
        "--health-socket",
        type=Path,
        metavar="PATH",
        help="Unix socket on which to answer taskmq health",
    )
    parser.add_argument(
        "--health-port",
        metavar="[HOST:]PORT",
        help="serve /live and /ready on this TCP port (default host: all interfaces)",
    )
    parser.add_argument(
        "--reload",
        action="store_true",
        help="restart when a Python file in the current directory changes (needs watchfiles)",
    )
    parser.add_argument(
        "--stuck-after",
        type=seconds,
        default=STUCK_AFTER,
        metavar="SECONDS",
        help="fail the liveness check if the worker loop or the event loop is blocked for longer",
    )
    parser.add_argument(
        "--lease",
        type=duration,
        metavar="SECONDS",
        help="lease duration: an unresponsive worker's jobs are redelivered after this time",
    )


def _beat_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--once", action="store_true", help="enqueue the runs that are due, then exit"
    )
    parser.add_argument(
        "--schedule",
        metavar="SOURCE",
        help="a Python file or MODULE:ATTR with an app or a list of further schedules",
    )
    parser.add_argument(
        "--poll",
        type=interval,
        metavar="SECONDS",
        help="also reload the schedules at this interval (default: only when they change)",
    )
    _celery_beat_file(parser)
    _service_arguments(parser)
    parser.add_argument("--state", help=argparse.SUPPRESS)  # refused with an explanation
    parser.add_argument(
        "--log-level",
        type=_log_level,
        choices=LEVELS,
        default="info",
        metavar="LEVEL",
        help="minimum level to log (default: %(default)s)",
    )
    parser.add_argument(
        "--log-format", choices=("json", "pretty"), metavar="FORMAT", help="json or pretty"
    )


def _service_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--logfile", metavar="PATH", help="append the log to this file")
    parser.add_argument("--pidfile", metavar="PATH", help="keep the process id in this file")
    parser.add_argument("--detach", action="store_true", help="run in the background")
    parser.add_argument("--uid", metavar="USER", help="run as this user, after importing the app")
    parser.add_argument("--gid", metavar="GROUP", help="run in this group")
    if not parser.prog.endswith(" dev"):
        parser.add_argument(
            "--celery-options", action="store_true", help="read the other options as Celery does"
        )
    parser.add_argument("--node", metavar="NAME@HOST", help="a name that replicas can share")


def _process_pool_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of the processes pool."""
    parser.add_argument(
        "--start-method",
        choices=("fork", "forkserver", "spawn"),
        help="how child processes are started (default: fork where it is safe)",
    )
    parser.add_argument(
        "--max-jobs-per-child", type=count, metavar="N", help="replace a child after N jobs"
    )
    parser.add_argument(
        "--max-memory-per-child",
        type=size,
        metavar="SIZE",
        help="replace a child whose resident memory exceeds SIZE, e.g. 300M or 2G",
    )
    parser.add_argument(
        "--autoscale",
        type=int_range,
        metavar="MIN,MAX",
        help="scale the number of child processes with the load",
    )


def _health_arguments(parser: argparse.ArgumentParser) -> None:
    address = parser.add_mutually_exclusive_group(required=True)
    address.add_argument("--socket", type=Path, metavar="PATH", help="the worker's --health-socket")
    address.add_argument("--port", metavar="[HOST:]PORT", help="the worker's --health-port")
    parser.add_argument(
        "--ready", action="store_true", help="check readiness (accepting jobs) instead of liveness"
    )
    parser.add_argument(
        "--timeout",
        type=seconds,
        default=1.0,
        metavar="SECONDS",
        help="time to wait for a reply (default: 1)",
    )


def _log_level(text: str) -> str:
    """Accept the names that `logging` accepts, in any case."""
    return {"warn": "warning", "fatal": "critical"}.get(text.lower(), text.lower())


def _celery_beat_file(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--celery-beat-file",
        metavar="PATH",
        help="with drain_celery: continue from the last runs in this file of Celery's beat",
    )
