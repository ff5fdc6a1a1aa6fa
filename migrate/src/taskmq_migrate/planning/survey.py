"""Survey one Python file: the tasks that it defines, and how it uses any task."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import libcst as cst

from taskmq_migrate.analysis.defaultapp import own_default_app
from taskmq_migrate.analysis.taskmakers import callee
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.engine import drops_directive, is_unsafe
from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.index.facts import APP_CLASSES
from taskmq_migrate.model import Action, Site, Span, Stage
from taskmq_migrate.native.bodies import bound_parameter, is_task_function
from taskmq_migrate.native.makers import (
    decorated_by,
    is_template,
    maker_references,
    owner_of,
)
from taskmq_migrate.native.taskclasses import members_of
from taskmq_migrate.native.taskoptions import IGNORED_BY_CELERY, NATIVE
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import AnyRule

from .irregular import IN_A_CALL, irregular_tasks
from .markers import line_map
from .plan import TaskState
from .uses import Use, uses_in

__all__ = ["Definition", "Survey", "extent", "survey"]

WRAPPER_RULES = frozenset({"TMQ110", "TMQ124"})
NOT_CONVERTIBLE = "its decorator is not one that can be converted"


@dataclass(frozen=True)
class Definition:
    """A task, and what its own definition allows."""

    name: str
    line: int
    state: TaskState
    reason: str
    is_bound: bool = False
    base_members: frozenset[str] | None = None
    """What its ``base=`` class defines; None if it has no such option."""
    wrapper: str = ""
    """The project's own decorator that it has, if that has a `DecoratorForm`."""
    registered_as: str = ""
    """Its app and its name, unless it is a shared task."""
    is_marked: bool = True
    """Whether a rule marks the reason of a blocked task."""


@dataclass(frozen=True)
class Survey:
    """What `survey` found. ``apps`` are the lines that create a Celery app."""

    path: str
    definitions: tuple[Definition, ...] = ()
    uses: tuple[Use, ...] = ()
    apps: tuple[int, ...] = ()
    has_global_app: bool = False
    """Whether importing the file creates one."""
    library_apps: tuple[int, ...] = ()
    """The lines that bind an app which does not visibly come from ``Celery(...)``."""
    has_project_app: bool = False
    """An app of tests or examples is not the one that a reusable package's tasks run in."""
    wrappers_as_values: tuple[str, ...] = ()
    """The project's decorators that the file uses other than on a function."""

    def by_lines_of(self, original: Document, surveyed: Document) -> Survey:
        """With the line numbers of the text that ``surveyed`` was made from."""
        if original is surveyed:
            return self
        move = line_map(surveyed, original)
        return replace(
            self,
            definitions=tuple(replace(each, line=move(each.line)) for each in self.definitions),
            apps=tuple(map(move, self.apps)),
            library_apps=tuple(map(move, self.library_apps)),
        )


def survey(
    file: PythonFile,
    rules: Sequence[AnyRule],
    selected: frozenset[str],
    unsafe: bool,
) -> Survey:
    """``rules`` are those that convert a task, and ``selected`` the ids of this run's rules."""
    functions = [
        each
        for each in file.nodes(cst.FunctionDef)
        if is_task_function(file, each) and not is_template(file, each)
    ]
    references = list(maker_references(file))
    sites = []
    if functions or references:
        sites = [(rule, site) for rule in rules for site in rule.sites(file)]  # type: ignore[arg-type]  # Python rules
    definitions = []
    for function in functions:
        span = extent(file, function)
        head = Span(span.start, file.span(function.name).start)
        inside = [each for each in sites if head.start <= each[1].span.start < head.end]
        state, reason = _state(file, function, inside, selected, unsafe)
        forms = [file.form(callee(each.decorator)) for each in function.decorators]
        form = next((each for each in forms if each is not None), None)
        clash = _native_option(function, form) if state is not TaskState.BLOCKED else ""
        has_base = "base" in _keywords(function) or (form is not None and "base" in form.options)
        name = f"{file.resolver.module}.{function.name.value}"
        definitions.append(
            Definition(
                name=name,
                line=file.position(span.start)[0],
                state=TaskState.BLOCKED if clash else state,
                reason=clash or reason,
                is_bound=bound_parameter(file, function) is not None,
                base_members=members_of(file, function) if has_base else None,
                wrapper="" if form is None else form.name,
                registered_as=_registered_as(file, function, name),
                is_marked=not clash and reason != NOT_CONVERTIBLE,
            )
        )
    for node, full, reason in irregular_tasks(file, references):
        state = TaskState.BLOCKED if reason else TaskState.NATIVE
        definitions.append(Definition(full, _line(file, node), state, reason))
    for rule, site in sites:  # app.task(function)
        is_made = site.action is Action.CONVERT and rule.id in selected
        for index, each in enumerate(definitions if is_made and site.task else ()):
            if (each.name, each.reason) == (site.task, IN_A_CALL):
                definitions[index] = replace(each, state=TaskState.READY, reason="")
    apps = own_default_app(file)[:1]
    apps += [call for call in file.nodes(cst.Call) if _creates_app(file, call)]
    library_apps = [
        _line(file, binding.node)
        for path, name in file.facts.library_apps.values()
        for binding in (file.global_scope[name][:1] if path == file.path else ())
        if binding.node is not None
    ]
    return Survey(
        file.path,
        tuple(definitions),
        tuple(uses_in(file)),
        tuple(_line(file, call) for call in apps),
        bool(library_apps) or any(file.enclosing(call, cst.FunctionDef) is None for call in apps),
        tuple(library_apps),
        bool(apps or library_apps) and not file.facts.is_sample(file.path),
        tuple(_wrappers_as_values(file, references)),
    )


def _line(file: PythonFile, node: cst.CSTNode) -> int:
    return file.position(file.span(node).start)[0]


def _creates_app(file: PythonFile, call: cst.Call) -> bool:
    """Whether this calls ``Celery`` or a subclass, and not a factory."""
    maker = call.func.value if isinstance(call.func, cst.Subscript) else call.func
    names = file.resolver.raw(maker) if file.makes_app(maker) else ()
    return any(file.facts.derives_from(each, APP_CLASSES, file.path) for each in names)


def _wrappers_as_values(
    file: PythonFile, references: Sequence[cst.Name | cst.Attribute]
) -> Iterator[str]:
    for node in references:
        form, function = file.form(node), decorated_by(file, node)
        is_task = function is not None and not is_template(file, function)
        is_alias = isinstance(file.parent(node), cst.Assign) and not file.enclosing(
            node, cst.IndentedBlock
        )
        if form is not None and not is_task and not is_alias and owner_of(file, node) != form.name:
            yield form.name


def _native_option(function: cst.FunctionDef, form: DecoratorForm | None) -> str:
    """TMQ110 cannot tell such an option of a project's decorator from one that it has written."""
    call = function.decorators[0].decorator
    if form is None or form.keeps_options or not isinstance(call, cst.Call):
        return ""
    clashing = Arguments.of(call).keywords.keys() & NATIVE - form.parameters
    return f"{min(clashing)}: {IGNORED_BY_CELERY}" if clashing else ""


def extent(file: PythonFile, function: cst.FunctionDef) -> Span:
    """A decorated function, with its decorators."""
    return Span(file.span(function.decorators[0]).start, file.span(function.body).end)


def _registered_as(file: PythonFile, function: cst.FunctionDef, default: str) -> str:
    makers = [callee(each.decorator) for each in function.decorators]
    apps = [each.value for each in makers if isinstance(each, cst.Attribute)]
    app = next((min(file.names(each), default="") for each in apps if file.is_app(each)), "")
    return app and f"{app} {literal_text(_keywords(function).get('name')) or default}"


def _keywords(function: cst.FunctionDef) -> dict[str, cst.BaseExpression]:
    calls = [each.decorator for each in function.decorators if isinstance(each.decorator, cst.Call)]
    return {name: value for each in calls for name, value in Arguments.of(each).keywords.items()}


def _state(
    file: PythonFile,
    function: cst.FunctionDef,
    sites: list[tuple[AnyRule, Site]],
    selected: frozenset[str],
    unsafe: bool,
) -> tuple[TaskState, str]:
    makers = [callee(each.decorator) for each in function.decorators]
    if not any(file.is_task_decorator(each) or file.is_wrapper(each) for each in makers):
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
    form = next(filter(None, map(file.form, makers)), None)
    if form is not None and (missing := WRAPPER_RULES - selected):
        return TaskState.BLOCKED, f"it needs the rule {min(missing)}, which is not selected"
    if any(rule.stage_of(site) is Stage.TASK for rule, site in sites):
        return TaskState.READY, ""
    if form is not None and not form.is_expanded:
        return TaskState.READY, ""  # Only the decorator's definition changes.
    return TaskState.BLOCKED, NOT_CONVERTIBLE
