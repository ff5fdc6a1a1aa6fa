"""Options of ``taskmq status``, ``stats``, ``jobs``, ``call`` and ``inspect``."""

from __future__ import annotations

import argparse
from typing import Any

from .common import AddCommand, add_filters, add_json, add_steps, count, seconds

__all__ = ["add_job_commands"]


def add_job_commands(commands: Any, add: AddCommand) -> None:
    _status_arguments(
        add(
            commands,
            "status",
            "status.status",
            "show workers, queues and parked jobs",
            "taskmq status",
            "taskmq status --transport sqlite:///jobs.db --json",
            "taskmq status --by-priority --watch 2",
        )
    )
    _stats_arguments(
        add(
            commands,
            "stats",
            "stats.stats",
            "show outcomes, run times and errors by task",
            "taskmq stats",
            "taskmq stats --range 7d --sort p95 --queue email",
        )
    )
    _jobs_arguments(
        add(
            commands,
            "jobs",
            "jobs.jobs",
            "list and filter jobs, newest first",
            "taskmq jobs --state parked",
            "taskmq jobs --task send_invoice --argument customer=42 --since 2h",
        )
    )
    _call_arguments(
        add(
            commands,
            "call",
            "call.call",
            "submit one job",
            """taskmq call tasks.add --args '[2, 3]' --wait""",
            """taskmq call tasks.send --kwargs '{"to": "a@b.com"}' --eta 60 --key order-42""",
            """taskmq call tasks.add --args '[2, 3]' --local""",
        )
    )
    inspect = add(
        commands,
        "inspect",
        "admin.inspect",
        "show a job and explain why it is not running",
        "taskmq inspect 01HF7YAT00P1RHENHKJCXP1W2M",
    )
    inspect.add_argument("job", metavar="JOB", help="the job's id")
    add_steps(inspect)
    add_json(inspect)


def _status_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--by-priority", action="store_true", help="count ready jobs by priority")
    parser.add_argument(
        "--watch", type=seconds, metavar="SECONDS", help="refresh at this interval until Ctrl-C"
    )
    add_json(parser)


def _stats_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--range",
        type=seconds,
        default="24h",
        metavar="DURATION",
        help="how far to look back, from 1m to 30d (default: %(default)s)",
    )
    parser.add_argument(
        "--sort",
        default="total_time",
        metavar="COLUMN",
        help="total_time (default), attempts, failure_share, p50, p95, wait_p95 or task",
    )
    add_filters(parser)
    add_json(parser)


def _jobs_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--id", help="show only this job; other filters do not apply")
    parser.add_argument(
        "--state",
        default="",
        help="ready, delayed, parked, suspended, held, running, waiting, dead, or a job's state",
    )
    parser.add_argument("-q", "--queue", help="filter by queue")
    parser.add_argument("--task", help="filter by a task's name, or by a part of it")
    parser.add_argument(
        "--argument", metavar="TEXT", help="filter by name=value, or by text in the arguments"
    )
    when = "an age such as 15m, or an ISO 8601 time"
    parser.add_argument("--since", metavar="WHEN", help=f"enqueued at or after: {when}")
    parser.add_argument("--until", metavar="WHEN", help=f"enqueued before: {when}")
    parser.add_argument(
        "--limit", type=count, default=50, metavar="N", help="list at most N jobs (default: 50)"
    )
    add_json(parser)


def _call_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("task", metavar="TASK", help="the task's name, e.g. tasks.add")
    parser.add_argument("--args", metavar="JSON", help="positional arguments, a JSON list")
    parser.add_argument("--kwargs", metavar="JSON", help="keyword arguments, a JSON object")
    parser.add_argument("-q", "--queue", help="queue to use instead of the task's default")
    parser.add_argument(
        "--eta", metavar="WHEN", help="earliest start: seconds from now or an ISO 8601 time"
    )
    parser.add_argument(
        "--expires", metavar="WHEN", help="latest start: seconds from now or an ISO 8601 time"
    )
    parser.add_argument(
        "--priority", type=int, metavar="N", help="-9 to 9; higher priorities run first"
    )
    parser.add_argument("--key", help="idempotency key: calls with the same key create one job")
    parser.add_argument("--wait", action="store_true", help="wait for the result and print it")
    parser.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        help="wait for the result for at most this long",
    )
    parser.add_argument(
        "--local", action="store_true", help="run the task in this process without storing a job"
    )
