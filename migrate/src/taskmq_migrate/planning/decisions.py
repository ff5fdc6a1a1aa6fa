"""Decide which tasks and calls can be converted, from how the whole project uses them."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from taskmq_migrate.engine import Finding
from taskmq_migrate.index.facts import UNKNOWN, Facts
from taskmq_migrate.model import Status
from taskmq_migrate.text.kinds import is_test_file

from .hints import Hints
from .plan import PlannedTask, TaskState
from .survey import Definition, Survey
from .uses import CALLED, PASSED, REGISTERED, Use
from .wrappers import Group, groups_of

__all__ = ["STAYS", "Decisions", "decide"]

RULE = "TMQ122"
NATIVE = frozenset(
    {"delay", "name", "__name__", "__doc__", "submit", "submit_call", "call", "adelay", PASSED}
    | {"__module__"}
)
"""The uses of a native task that need no Celery app."""
NEVER_FORWARDED = frozenset(
    {"asubmit", "call", "function", "partial", "policy", "submit", "submit_call", "submit_many"}
)
"""A native task does not ask its Celery base class for these."""
MOCKED = ("apply_async", "retry", "s", "si")
SENDING = frozenset({"apply_async", "s", "si", "delay_on_commit"})
"""Outside of tests these always need a real app, as ``delay`` does."""
DIRECT = frozenset({CALLED, "run"})
CHANGES_CALLS = frozenset({"apply_async", "delay", "typing", UNKNOWN})
"""With one of these in the default task class, a call may have other arguments than its task."""
DEFAULT_APP = (
    "the project uses Celery's default app; "
    'create one with Celery(...), and call its config_from_object("celeryconfig")'
)
STAYS = "this stays a Celery task: "


@dataclass
class Decisions:
    """``blockers`` are the reasons against the last step that no rule can see in one file."""

    tasks: list[PlannedTask] = field(default_factory=list)
    kept_calls: set[str] = field(default_factory=set)
    """Tasks whose calls stay as they are until the last step, because a base class sees them."""
    without_app: set[str] = field(default_factory=set)
    """Tasks that may be used as Celery's before the process has created an app."""
    blockers: list[Finding] = field(default_factory=list)
    groups: list[Group] = field(default_factory=list)
    tests: frozenset[str] = frozenset()
    """The files whose apps are not the project's."""


def decide(surveys: Sequence[Survey], hints: Hints, facts: Facts) -> Decisions:
    """Join the surveys of all files."""
    uses: dict[str, list[Use]] = defaultdict(list)
    for each in surveys:
        for use in each.uses:
            uses[use.task].append(use)
    homes = {each.path for each in surveys if each.has_project_app}
    has_app = bool(homes) or any(each.has_global_app for each in surveys)
    # A command may start an app although it is among the tests.
    tests = hints.tests - homes if homes <= hints.tests else hints.tests
    decisions = Decisions(tests=tests if homes else frozenset())
    is_app_loaded = any(each.has_global_app for each in surveys) and bool(facts.django_settings)
    names = Counter(
        task.registered_as
        for each in surveys
        if each.path not in tests
        for task in each.definitions
    )
    for each in surveys:
        for task in each.definitions:
            hard = [] if task.is_marked else [task.reason]
            if not has_app and hints.modules.module("celeryconfig") is not None:
                hard.append(DEFAULT_APP)
            hard += _stubbing_tests(each.path, homes, hints)
            soft = list(_reasons_to_wait(task, uses[task.name], facts))
            early = [
                use
                for use in uses[task.name]
                if is_test_file(use.path) or not (has_app or use.attribute in SENDING)
            ]
            if not is_app_loaded and _needs_default_app(task, early, facts):
                decisions.without_app.add(task.name)
            if task.registered_as and names[task.registered_as] > (each.path not in tests):
                hard.append("another task has the same name; rename one, or remove it")
            if not homes:
                hard, soft = hard + soft, []
            decisions.tasks.append(_planned(each.path, task, hard, soft, decisions))
            if CHANGES_CALLS & facts.default_task_members or task.base_members is not None:
                decisions.kept_calls.add(task.name)
    decisions.groups = groups_of(surveys, decisions.tasks, facts)
    for group in decisions.groups:
        waiting = {(each.path, each.line): each for each in group.waiting(bool(homes))}
        decisions.tasks = [waiting.get((each.path, each.line), each) for each in decisions.tasks]
        decisions.blockers += [
            _marker(each.path, each.line, STAYS + each.reason)
            for each in waiting.values()
            if each.state is TaskState.BLOCKED
        ]
    return decisions


def _planned(
    path: str, task: Definition, blocking: list[str], waiting: list[str], decisions: Decisions
) -> PlannedTask:
    """The first blocking reason gets the task's marker; the plan lists the others too."""
    planned = PlannedTask(path, task.line, task.name, task.state, task.reason)
    reasons = tuple(dict.fromkeys(blocking))
    if task.state is TaskState.NATIVE:
        return planned
    if task.state is TaskState.BLOCKED and task.is_marked:
        return replace(planned, more_reasons=reasons)
    if reasons:
        decisions.blockers.append(_marker(path, task.line, STAYS + reasons[0]))
        return replace(
            planned, state=TaskState.BLOCKED, reason=reasons[0], more_reasons=reasons[1:]
        )
    return replace(planned, state=TaskState.WITH_APP, reason=waiting[0]) if waiting else planned


def _reasons_to_wait(task: Definition, uses: Sequence[Use], facts: Facts) -> Iterator[str]:
    """What may fail if the task were native inside the Celery app."""
    members = facts.default_task_members if task.base_members is None else task.base_members
    if hidden := members & NEVER_FORWARDED:
        yield f"a native task's {min(hidden)} would hide that of its class"
    yield from (f"{each.path} registers it again" for each in uses if each.attribute == REGISTERED)


def _stubbing_tests(path: str, homes: set[str], hints: Hints) -> Iterator[str]:
    """A stub of Celery or of the app gives the plain function only from Celery's decorators."""
    own = hints.modules.modules[path].module.rpartition(".")[2]
    for test, names, words in hints.stubs:
        stubbed = {found.path for name in names if (found := hints.modules.module(name, test))}
        is_stubbed = "celery" in names or (stubbed & homes and path not in stubbed)
        if is_stubbed and (own in words or test.endswith("conftest.py")):
            yield f"{test} puts a stub in place of Celery or the app; import the real module there"


def _needs_default_app(task: Definition, uses: Sequence[Use], facts: Facts) -> bool:
    """Whether uses work in Celery without any app, through the default one."""
    names = {each.attribute for each in uses} - NATIVE - (set() if task.is_bound else DIRECT)
    return bool(names) or any(facts.is_mocked(task.name, each) for each in MOCKED)


def _marker(path: str, line: int, message: str) -> Finding:
    return Finding(path, line, 1, RULE, message, Status.MARKED)
