"""Options of ``taskmq schedule``."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, get_args

from taskmq.schedule import Misfire, Overlap

from .common import AddCommand, add_json, count, seconds

__all__ = ["add_schedule_commands"]


def add_schedule_commands(actions: Any, add: AddCommand) -> None:
    listing = add(
        actions, "list", "schedule.list_schedules", "list schedules", "taskmq schedule list"
    )
    show = add(
        actions,
        "show",
        "schedule.show_schedule",
        "show a schedule and its recent runs",
        "taskmq schedule show nightly",
    )
    show.add_argument("name", metavar="NAME")
    upcoming = add(
        actions,
        "next",
        "schedule.next_runs",
        "show the next run times of a schedule or cron expression",
        "taskmq schedule next nightly -n 5",
        "taskmq schedule next --cron '30 2 * * *' --tz Europe/Paris",
    )
    upcoming.add_argument("name", metavar="NAME", nargs="?")
    upcoming.add_argument(
        "-n",
        "--count",
        type=count,
        default=10,
        metavar="N",
        help="number of run times (default: 10)",
    )
    upcoming.add_argument(
        "--cron", metavar="EXPRESSION", help="cron expression to use instead of a schedule"
    )
    upcoming.add_argument("--tz", metavar="ZONE", help="time zone of --cron (default: the app's)")
    for parser in (listing, show, upcoming):
        add_json(parser)
    _add_command(actions, add)
    remove = add(
        actions,
        "remove",
        "schedule.remove_schedule",
        "remove a schedule created with schedule add",
        "taskmq schedule remove nightly",
    )
    remove.add_argument("name", metavar="NAME")
    names: Sequence[tuple[str, str, str]] = (
        ("pause", "schedule.pause_schedules", "pause schedules"),
        ("resume", "schedule.resume_schedules", "resume paused or disabled schedules"),
    )
    for name, command, text in names:
        parser = add(actions, name, command, text, f"taskmq schedule {name} nightly")
        parser.add_argument("names", metavar="NAME", nargs="+")
    run = add(
        actions,
        "run",
        "schedule.run_schedule",
        "enqueue a run now, and print the job's id",
        "taskmq schedule run nightly",
    )
    run.add_argument("name", metavar="NAME")


def _add_command(actions: Any, add: AddCommand) -> None:
    adding = add(
        actions,
        "add",
        "schedule.add_schedule",
        "create a schedule in the store, without defining it in code",
        "taskmq schedule add nightly shop.report --cron '0 2 * * *' --tz Europe/Paris",
        "taskmq schedule add tidy shop.clean_up --every 300 --overlap skip",
        "taskmq schedule add once shop.close --at 2030-01-31T09:00:00Z",
    )
    adding.add_argument("name", metavar="NAME")
    adding.add_argument("task", metavar="TASK", help="the task's name, e.g. tasks.add")
    when = adding.add_mutually_exclusive_group(required=True)
    when.add_argument("--cron", metavar="EXPRESSION", help="e.g. '30 2 * * mon-fri'")
    when.add_argument("--every", type=seconds, metavar="SECONDS", help="run at a fixed interval")
    when.add_argument("--at", metavar="WHEN", help="run once: seconds from now or an ISO 8601 time")
    adding.add_argument("--tz", metavar="ZONE", help="time zone of --cron (default: the app's)")
    adding.add_argument("--args", metavar="JSON", help="positional arguments, a JSON list")
    adding.add_argument("--kwargs", metavar="JSON", help="keyword arguments, a JSON object")
    adding.add_argument("-q", "--queue", help="queue to use instead of the task's default")
    adding.add_argument(
        "--priority", type=int, metavar="N", help="-9 to 9; higher priorities run first"
    )
    adding.add_argument("--options", metavar="JSON", help="other submit options, a JSON object")
    adding.add_argument("--start", metavar="WHEN", help="do not run before this time")
    adding.add_argument("--end", metavar="WHEN", help="do not run after this time")
    adding.add_argument(
        "--jitter",
        type=seconds,
        metavar="SECONDS",
        help="delay each run by up to this many seconds",
    )
    adding.add_argument(
        "--misfire",
        choices=get_args(Misfire),
        metavar="POLICY",
        help="policy for missed runs: run_once (default), skip, run_all",
    )
    adding.add_argument(
        "--grace",
        type=seconds,
        metavar="SECONDS",
        help="a run that is later than this counts as missed",
    )
    adding.add_argument(
        "--most",
        type=count,
        metavar="N",
        help="maximum number of missed runs for run_all (default: 100)",
    )
    adding.add_argument(
        "--overlap",
        choices=get_args(Overlap),
        metavar="POLICY",
        help="policy while an earlier run is unfinished: allow (default), skip, queue_one",
    )
    adding.add_argument(
        "--replace", action="store_true", help="replace an existing schedule with this name"
    )
