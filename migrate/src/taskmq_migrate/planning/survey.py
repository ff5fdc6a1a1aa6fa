"""Survey one Python file: the tasks that it defines, and how it uses any task."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

import libcst as cst

from taskmq_migrate.arguments import Arguments
from taskmq_migrate.document import Document
from taskmq_migrate.engine import drops_directive, is_unsafe
from taskmq_migrate.model import Action, Site, Span, Stage
from taskmq_migrate.names import dotted
from taskmq_migrate.native.bodies import is_task_function, uses_of_self
from taskmq_migrate.native.helpers import self_as_value
from taskmq_migrate.native.taskclasses import members_of
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import AnyRule

from .markers import line_map
from .plan import TaskState
from .uses import Callees, Use, uses_in

__all__ = ["Definition", "Survey", "extent", "survey"]

LATE_ACK = re.compile(r"\backs_late\s*=(?!\s*False\b)|\*\*\w+[\s,)]")
SAMPLE = re.compile(r"(?:^|[/_])(?:conftest|test|example|demo|docs?/|sandbox)")


@dataclass(frozen=True)
class Definition:
    """A task, and what its own definition allows."""

    name: str
    line: int
    state: TaskState
    reason: str
    uses_request: bool
    retries: bool
    sends_itself: bool
    acks_late: bool
    """Whether its decorator may turn ``acks_late`` on."""
    base_members: frozenset[str] | None
    """What its ``base=`` class defines; None if it has no such option."""


@dataclass(frozen=True)
class Survey:
    """What `survey` found. ``apps`` are the lines that create a Celery app."""

    path: str
    definitions: tuple[Definition, ...] = ()
    uses: tuple[Use, ...] = ()
    apps: tuple[int, ...] = ()
    has_global_app: bool = False
    """Whether importing the file creates one."""

    @property
    def has_project_app(self) -> bool:
        """An app of tests or examples is not the one that a reusable package's tasks run in."""
        return bool(self.apps) and not SAMPLE.search(self.path)

    def by_lines_of(self, original: Document, surveyed: Document) -> Survey:
        """With the line numbers of the text that ``surveyed`` was made from."""
        if original is surveyed:
            return self
        move = line_map(surveyed, original)
        return Survey(
            self.path,
            tuple(replace(each, line=move(each.line)) for each in self.definitions),
            tuple(replace(each, line=move(each.line)) for each in self.uses),
            tuple(map(move, self.apps)),
            self.has_global_app,
        )


def survey(
    file: PythonFile,
    rules: Sequence[AnyRule],
    selected: frozenset[str],
    names: frozenset[str],
    unsafe: bool,
    callees: Callees,
) -> Survey:
    """``rules`` are those that convert a task, ``selected`` the ids of the rules of this run, and
    ``names`` the names under which modules offer tasks."""
    functions = [each for each in file.nodes(cst.FunctionDef) if is_task_function(file, each)]
    sites = []
    if functions:
        sites = [(rule, site) for rule in rules for site in rule.sites(file)]  # type: ignore[arg-type]  # Python rules
    asked = [(owner, node.attr.value) for owner, node in uses_of_self(file)] if functions else []
    passing = {owner for owner, _ in self_as_value(file)} if functions else set()
    definitions = []
    for function in functions:
        span = extent(file, function)
        inside = [each for each in sites if span.start <= each[1].span.start < span.end]
        state, reason = _state(file, function, inside, selected, unsafe)
        own = {name for owner, name in asked if owner is function}
        options = file.source(Span(span.start, file.span(function.name).start))
        definitions.append(
            Definition(
                name=f"{file.resolver.module}.{function.name.value}",
                line=file.position(span.start)[0],
                state=state,
                reason=reason,
                uses_request=bool(own & {"request", "retry", "update_state"})
                or function in passing,
                retries="retry" in own or "retr" in options.partition("def ")[0],
                sends_itself=bool(own & {"call", "delay", "submit"}),
                acks_late=LATE_ACK.search(options) is not None,
                base_members=members_of(file, function) if _has_base(function) else None,
            )
        )
    apps = [
        call
        for call in file.nodes(cst.Call)
        for maker in [call.func.value if isinstance(call.func, cst.Subscript) else call.func]
        if dotted(maker).endswith("Celery") and file.makes_app(maker)
    ]
    return Survey(
        file.path,
        tuple(definitions),
        tuple(uses_in(file, names, callees)),
        tuple(file.position(file.span(call).start)[0] for call in apps),
        any(file.enclosing(call, cst.FunctionDef) is None for call in apps),
    )


def extent(file: PythonFile, function: cst.FunctionDef) -> Span:
    """A decorated function, with its decorators."""
    return Span(file.span(function.decorators[0]).start, file.span(function.body).end)


def _has_base(function: cst.FunctionDef) -> bool:
    call = function.decorators[0].decorator
    return isinstance(call, cst.Call) and "base" in Arguments.of(call).keywords


def _state(
    file: PythonFile,
    function: cst.FunctionDef,
    sites: list[tuple[AnyRule, Site]],
    selected: frozenset[str],
    unsafe: bool,
) -> tuple[TaskState, str]:
    makers = [each.decorator for each in function.decorators]
    makers = [each.func if isinstance(each, cst.Call) else each for each in makers]
    if not any(file.is_task_decorator(each) for each in makers):
        return TaskState.NATIVE, ""
    for rule, site in sites:
        if site.action is Action.MARK and rule.stage_of(site) is Stage.TASK:
            return TaskState.BLOCKED, site.message
        if site.action is Action.CONVERT and rule.stage_of(site) is Stage.TASK:
            if rule.id not in selected:
                return TaskState.BLOCKED, f"it needs the rule {rule.id}, which is not selected"
            if is_unsafe(rule, site) and not unsafe:
                return TaskState.BLOCKED, f"it needs --unsafe: {site.message}"
            if drops_directive(file, site):
                return TaskState.BLOCKED, "a comment for a tool is inside the code to be replaced"
    body = file.span(function.name).start
    for rule, site in sites:
        if site.span.start < body and site.action is Action.CONVERT:
            is_ready = rule.stage_of(site) is Stage.TASK
            return (
                (TaskState.READY, site.notice) if is_ready else (TaskState.WITH_APP, site.message)
            )
    return TaskState.BLOCKED, "its decorator is not one that can be converted"
