"""Show a plan: progress, the order of the files, and what blocks each."""

from __future__ import annotations

import dataclasses
import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from rich.console import Console
from rich.text import Text

from taskmq_migrate.engine import Finding
from taskmq_migrate.finishing.verdict import Verdict
from taskmq_migrate.model import Status
from taskmq_migrate.planning.decisions import STAYS
from taskmq_migrate.planning.plan import Plan, PlannedTask, TaskState
from taskmq_migrate.project import Result

__all__ = ["groups", "plan_as_json", "print_plan", "printable", "summary_of"]

Section = tuple[str, list[str]]
PLACES_SHOWN = 8
DIFFERS = "These things differ from Celery after the last step:"
FINISH = "`taskmq-migrate finish` replaces the celery package with the engine alone."


def plan_as_json(result: Result, verdict: Verdict) -> str:
    """A project that has its native app is ``done``, and has no plan."""
    services = {name: _fields(each.plan) for name, each in result.services.items()}
    more = {"verdict": dataclasses.asdict(verdict), "services": services}
    return json.dumps(_fields(result.plan) | more, indent=2)


def _fields(plan: Plan | None) -> dict[str, object]:
    return {"done": True} if plan is None else {"done": False, **dataclasses.asdict(plan)}


def summary_of(result: Result) -> Iterator[str]:
    """The last lines of a report."""
    for name, each in (result.services or {"": result}).items():
        if each.plan is not None:
            yield from [f"Service {name}"] if name else []
            yield from (*_notices(each.plan), _last_step(each.plan))


def _last_step(plan: Plan) -> str:
    if plan.finished:
        todo = f"Adapt the {_count(len(plan.todo), 'marked place')}. Then " if plan.todo else ""
        return "\n".join(
            [
                DIFFERS,
                *(f"- {each}" for each in plan.differences),
                "This includes the last step: the app, its settings and the command lines.",
                todo + FINISH,
            ]
        )
    if plan.app is None:
        return "The project has no app of its own, so code that needs a Celery app stays."
    return "The app stays a Celery app, which is a good end. See `taskmq-migrate plan` for why."


def _notices(plan: Plan) -> list[str]:
    reasons = Counter(each.reason for each in plan.tasks if each.state is TaskState.READY)
    return [f"Note for {_count(n, 'task')}: {text}." for text, n in reasons.items() if text]


def printable(text: str) -> str:
    """The text with its control characters escaped."""
    return "".join(each if each.isprintable() else repr(each)[1:-1] for each in text)


def print_plan(console: Console, result: Result, verdict: Verdict) -> None:
    """Print the verdict with the number of tasks, and then the plan of each service."""
    plans = [each.plan for each in (result.services or {"": result}).values() if each.plan]
    summary, counts = verdict.summary, _counts([task for each in plans for task in each.tasks])
    if plans and (verdict.python or any(each.notice for each in plans)):
        summary += f" {counts}"
    elif plans:
        summary = f"{counts}. {summary}"
    needs = {
        "Python:": verdict.python,
        "These libraries keep the celery package:": verdict.libraries,
        "These tasks of outside workers keep the celery package:": verdict.outside_tasks,
    }
    sections: list[Section] = [
        (summary, [verdict.end]),
        *(
            (title, groups([(n.reason, n.place) for n in each], "place"))
            for title, each in needs.items()
        ),
        ("Open questions. Answer them in pyproject.toml, or with flags:", verdict.answers),
    ]
    for name, each in (result.services or {"": result}).items():
        start = name and f"Service {name}: "
        done = [(f"{start}The app is a taskmq.App: the conversion is complete.", [FINISH])]
        sections += _sections(each.plan, start) if each.plan else done
    for number, (title, lines) in enumerate(each for each in sections if each[1]):
        console.print(Text("\n" * bool(number) + printable(title), "bold"), soft_wrap=True)
        for line in filter(None, lines):
            console.print(Text(printable(line)), soft_wrap=True)


def _counts(tasks: Sequence[PlannedTask]) -> str:
    states = Counter(each.state for each in tasks)
    return (
        f"Tasks: {len(tasks)} ({', '.join(f'{states[each]} {each.value}' for each in TaskState)})"
    )


def _sections(plan: Plan, start: str) -> list[Section]:
    blocked = [each for each in plan.tasks if each.state is TaskState.BLOCKED]
    steps = [_step(plan, number, path) for number, path in enumerate(plan.steps, 1)]
    return [
        (start + _counts(plan.tasks), [""] if start else []),
        ("These changes unblock tasks:", _task_groups(blocked)),
        ("Convert in this order, with `taskmq-migrate apply --to native FILE`:", steps),
        ("Converting changes this:", [f"  {each}" for each in _notices(plan)]),
        _last_step_section(plan, blocked),
        ("Work to do, which does not hold the last step back:", _finding_groups(plan.todo)),
        (DIFFERS, [f"  - {each}" for each in plan.differences if plan.finished]),
    ]


def _step(plan: Plan, number: int, path: str) -> str:
    ready = sum(each.path == path and each.state is TaskState.READY for each in plan.tasks)
    return f"  {number}. {path}" + (f" ({_count(ready, 'task')})" if ready else "")


def _last_step_section(plan: Plan, blocked: list[PlannedTask]) -> tuple[str, list[str]]:
    if plan.finished:
        title = f"Last step: convert {plan.app}. It changes these files together:"
        return title, [f"  {path}" for path in plan.last_step]
    explained = {
        (each.path, start + reason)
        for each in blocked
        for reason in (each.reason, *each.more_reasons)
        for start in ("", STAYS)
    }
    others = [each for each in plan.blockers if (each.path, each.message) not in explained]
    lines = _finding_groups(others)
    if plan.app is None:
        title = "No last step: the project has no app of its own. Still using Celery:"
        return title, lines or ["  nothing else"]
    lines = ["  the blocked tasks above", *lines] if blocked else lines
    return f"The last step ({plan.app}) waits for:", lines


def _task_groups(tasks: list[PlannedTask]) -> list[str]:
    places = [
        (reason, f"{each.name.rpartition('.')[2]} ({each.path}:{each.line})")
        for each in tasks
        for reason in (each.reason, *each.more_reasons)
    ]
    return groups(places, "task")


def _finding_groups(findings: Sequence[Finding]) -> list[str]:
    flags = {Status.UNSAFE: " (converted with --unsafe)"}
    places = [
        (f"{each.rule} {each.message}{flags.get(each.status, '')}", f"{each.path}:{each.line}")
        for each in findings
    ]
    return groups(places, "place")


def groups(places: list[tuple[str, str]], noun: str, shown: int = PLACES_SHOWN) -> list[str]:
    """Two lines for each text, the most frequent first: the text, and its first places."""
    by_text: dict[str, list[str]] = defaultdict(list)
    for text, place in dict.fromkeys(places):
        by_text[text].append(place)
    lines = []
    for text, found in sorted(by_text.items(), key=lambda each: -len(each[1])):
        rest = len(found) - shown
        more = f" and {rest} more (see --json)" if rest > 0 else ""
        lines += [f"  {_count(len(found), noun)}: {text}"]
        lines += [f"      {', '.join(found[:shown])}{more}"]
    return lines


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"
