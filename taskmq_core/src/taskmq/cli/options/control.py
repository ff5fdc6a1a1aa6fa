"""Options of ``taskmq ping``, and of the commands that pause queues and control jobs."""

from __future__ import annotations

from typing import Any

from .common import AddCommand, add_filters, add_job_filters, add_json, add_yes, count, seconds

__all__ = ["add_control_commands"]


def add_control_commands(commands: Any, add: AddCommand) -> None:
    ping = add(
        commands,
        "ping",
        "ping.ping",
        "check that a worker is alive, by its heartbeats",
        "taskmq ping --local --timeout 10",
    )
    ping.add_argument("--local", action="store_true", help="only workers on this host")
    ping.add_argument(
        "--timeout",
        type=seconds,
        default=1.0,
        metavar="SECONDS",
        help="time to wait for a worker (default: 1)",
    )
    pause = add(
        commands,
        "pause",
        "control.pause",
        "stop workers from taking jobs from a queue",
        "taskmq pause email --reason 'the provider is down'",
    )
    pause.add_argument("queue", metavar="QUEUE")
    pause.add_argument("--reason", default="", help="reason to record with the pause")
    resume = add(
        commands, "resume", "control.resume", "resume a paused queue", "taskmq resume email"
    )
    resume.add_argument("queue", metavar="QUEUE")
    revoke = add(
        commands,
        "revoke",
        "control.revoke",
        "cancel waiting jobs and ask running jobs to stop",
        "taskmq revoke 01HF7YAT00P1RHENHKJCXP1W2M",
        "taskmq revoke --task shop.send --queue email",
    )
    revoke.add_argument("jobs", metavar="ID", nargs="*")
    add_filters(revoke)
    add_job_filters(revoke)
    revoke.add_argument("--terminate", action="store_true", help="kill running jobs")
    add_yes(revoke)
    revoked = add(
        commands,
        "revoked",
        "control.revoked",
        "list revoked jobs, with who revoked them and when",
        "taskmq revoked --task shop.send",
    )
    add_filters(revoked)
    add_job_filters(revoked)
    revoked.add_argument(
        "--limit", type=count, default=50, metavar="N", help="list at most N (default: 50)"
    )
    add_json(revoked)
    _add_step_commands(commands, add)


def _add_step_commands(commands: Any, add: AddCommand) -> None:
    signal = add(
        commands,
        "signal",
        "steps.signal",
        "send a signal to a job's wait_for",
        """taskmq signal 01HF7YAT00P1RHENHKJCXP1W2M approval --value '{"ok": true}' --key k81""",
    )
    signal.add_argument("job", metavar="JOB", help="the job's id")
    signal.add_argument("name", metavar="NAME", help="the signal's name")
    signal.add_argument(
        "--value", metavar="JSON", help="""what wait_for returns, e.g. '"yes"' (default: null)"""
    )
    signal.add_argument("--key", help="idempotency key: only the first signal with it counts")
    which = signal.add_mutually_exclusive_group()
    which.add_argument(
        "--wait",
        metavar="ID",
        help="the wait to answer, as inspect shows it; needed if the job has several for NAME",
    )
    which.add_argument(
        "--any-wait",
        action="store_true",
        help="keep the signal for the next wait that has no answer, as a program's signals are",
    )
    run_now = add(
        commands,
        "run-now",
        "steps.run_now",
        "run a delayed, retrying or sleeping job now",
        "taskmq run-now 01HF7YAT00P1RHENHKJCXP1W2M",
    )
    run_now.add_argument("job", metavar="JOB", help="the job's id")
    reschedule = add(
        commands,
        "reschedule",
        "reschedule.reschedule",
        "move a job that has not started to another time",
        "taskmq reschedule 01HF7YAT00P1RHENHKJCXP1W2M --eta 2h",
    )
    reschedule.add_argument("job", metavar="JOB", help="the job's id")
    reschedule.add_argument(
        "--eta", metavar="WHEN", required=True, help="a duration from now, or an ISO 8601 time"
    )
