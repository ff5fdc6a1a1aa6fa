"""Show a plan: progress, the order of the files, and what blocks each."""

from __future__ import annotations

import dataclasses
import json
from itertools import groupby

from rich.console import Console
from rich.text import Text

from taskmq_migrate.model import Status
from taskmq_migrate.planning.plan import Plan, TaskState

__all__ = ["plan_as_json", "print_plan", "summary_of"]


def plan_as_json(plan: Plan | None) -> str:
    """``None`` is the plan of a project that has its native app."""
    return json.dumps(
        {"done": True} if plan is None else {"done": False, **dataclasses.asdict(plan)}, indent=2
    )


def summary_of(plan: Plan) -> str:
    """One line for the end of a report."""
    if plan.finished:
        return "This includes the last step: the app, its settings and the command lines."
    if plan.app is None:
        return "The project has no app of its own, so code that needs a Celery app stays."
    return "The app stays a Celery app for now. `taskmq-migrate plan` shows what is left."


def print_plan(console: Console, plan: Plan | None) -> None:
    """Print a plan as text."""

    def say(text: str = "", style: str = "") -> None:
        printable = "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)
        console.print(Text(printable, style), soft_wrap=True)

    if plan is None:
        say("The app is a taskmq.App: the conversion is complete.")
        return
    counts = ", ".join(f"{plan.count(state)} {state.value}" for state in TaskState)
    say(f"Tasks: {len(plan.tasks)} ({counts})", "bold")
    if plan.steps:
        say()
        say("Convert in this order, with `taskmq-migrate apply --to native FILE`:", "bold")
    for number, path in enumerate(plan.steps, 1):
        ready = sum(each.path == path and each.state is TaskState.READY for each in plan.tasks)
        say(
            f"  {number}. {path} ({ready} task{'s' * (ready != 1)})"
            if ready
            else f"  {number}. {path}"
        )
    blocked = [each for each in plan.tasks if each.state is TaskState.BLOCKED]
    if blocked:
        say()
        say("Tasks that stay Celery tasks:", "bold")
    for task in blocked:
        say(f"  {task.path}:{task.line}: {task.name.rpartition('.')[2]}: {task.reason}")
    say()
    if plan.app is None:
        say("No last step: the project has no app of its own. Still using Celery:", "bold")
    elif plan.finished:
        say(f"Last step: convert {plan.app}. It changes these files together:", "bold")
        for path in plan.last_step:
            say(f"  {path}")
    else:
        say(f"The last step ({plan.app}) waits for:", "bold")
        if blocked:
            say("  the tasks above")
    for path, findings in groupby(plan.blockers, lambda each: each.path):
        say(f"  {path}")
        for each in findings:
            flag = " (converted with --unsafe)" if each.status is Status.UNSAFE else ""
            say(f"    {each.line}: {each.rule} {each.message}{flag}")
