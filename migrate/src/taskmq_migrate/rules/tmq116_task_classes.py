"""Convert subclasses of ``celery.Task``, with their hooks and options."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

import libcst as cst

from taskmq_migrate.edits.arguments import comma_separated, is_literal
from taskmq_migrate.index.facts import TASK_CLASSES
from taskmq_migrate.model import Action, Edit, Example, NewImport, Page, Safety, Site, Span
from taskmq_migrate.native.retrying import OPTIONS as RETRY_OPTIONS
from taskmq_migrate.native.retrying import policy_of
from taskmq_migrate.native.singleton import INTERNALS, is_singleton
from taskmq_migrate.native.taskattributes import OF_CELERY, OF_NATIVE
from taskmq_migrate.native.taskclasses import (
    ENGINE,
    bases,
    is_base,
    is_known_base,
    methods,
    policy_options,
    task_classes,
)
from taskmq_migrate.native.taskhooks import HOOKS, hook_edits, is_super
from taskmq_migrate.native.taskoptions import DROPPED, RENAMED
from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

AROUND = "__call__"
OWN_BASE = "base=Task would get the app's default class; name an empty subclass of Task instead"
NOT_INIT = "__init__: use class attributes or functools.cached_property instead"
SUPER_INIT = "super().__init__(*args, **kwargs)"
WHY_NOT = {
    "apply": "move this code to the callers of apply()",
    "on_bound": "move this code below the task's definition",
    "retry": "remove the override; pass countdown= to each retry, and observe them in on_retry",
    "send_events": "remove it; a native task has no such switch",
    "shadow_name": "remove it; a job always has its task's name",
    "update_state": "remove the override, and run its code where the tasks report progress",
}
CELERY_ONLY = frozenset(
    {"AsyncResult", "Request", "Strategy", "add_to_chord", "add_trail", "apply_async_on_commit"}
    | {"backend", "bind", "delay_on_commit", "exchange", "on_replace", "priority", "replace"}
    | {"routing_key", "s", "send_event", "si", "signature", "start_strategy"}
    | {"signature_from_request", "subtask", "typing"}
)
NATIVE_ONLY = frozenset({"body", "call", "check", "flow", "function", "hooks", "policy", "submit"})


class TaskClasses(PythonRule):
    id = "TMQ116"
    title = "subclasses of celery.Task become subclasses of taskmq.Task"
    words = ("elery", "taskmq")
    page = Page(
        why="taskmq.Task has the same hooks, and base= takes such a class. A hook gets the job's "
        "context (ctx.id, ctx.arguments) and the result or exception. Code in __call__ moves to "
        "run(), where super().run(...) calls the task's function. In such a project, "
        "task.run(...) becomes task.function(...), which skips that code as Celery's run did.",
        risk="on_retry gets None if the task asked for a retry without an exception, so a hook "
        "that uses the exception needs --unsafe. Exceptions of hooks are logged and ignored.",
        examples=(
            Example(
                "base.py",
                before="from celery import Task\n\n\n"
                "class Watched(Task):\n    abstract = True\n    ignore_result = True\n\n"
                "    def __call__(self, *args, **kwargs):\n        with span(self.name):\n"
                "            return super().__call__(*args, **kwargs)\n\n"
                "    def on_failure(self, exc, task_id, args, kwargs, einfo):\n"
                '        report(f"{task_id} of {args[0]}", exc)\n'
                "        super().on_failure(exc, task_id, args, kwargs, einfo)\n",
                after="import taskmq\n\n\n"
                "class Watched(taskmq.Task):\n    store_result = False\n\n"
                "    def run(self, *args, **kwargs):\n        with span(self.name):\n"
                "            return super().run(*args, **kwargs)\n\n"
                "    def on_failure(self, ctx, exc):\n"
                "        args = ctx.arguments[0]\n"
                '        report(f"{ctx.id} of {args[0]}", exc)\n'
                "        super().on_failure(ctx, exc)\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in task_classes(file):
            found = [*self._options(file, node), *self._methods(file, node)]
            if marks := [each for each in found if each.action is Action.MARK]:
                # A half-converted class would work with neither Celery nor taskmq.
                yield from marks
                continue
            found += [self._base(file, each) for each in bases(node) if _is_replaced(file, each)]
            safety = max((each.safety for each in found if each.safety), default=None)
            yield from (replace(each, safety=safety) for each in found)
        for option in file.nodes(cst.Arg):
            is_class = dotted(option.keyword) in ("base", "task_cls")
            if is_class and file.is_(option.value, *TASK_CLASSES):
                is_own = file.facts.default_task_members and dotted(option.keyword) == "base"
                yield file.mark_at(option, OWN_BASE) if is_own else self._base(file, option.value)
        for method in file.nodes(cst.Attribute) if file.facts.wraps_task_calls else ():
            is_read = not isinstance(file.parent(method), cst.AssignTarget)
            if method.attr.value == "run" and is_read and file.is_task(method.value):
                edit = file.swap(method.attr, "function")
                yield file.convert_at(method, "the function without its class's wrapper", edit)

    def _methods(self, file: PythonFile, node: cst.ClassDef) -> Iterator[Site]:
        for function, _ in methods(node):
            name = function.name.value
            try:
                if name in HOOKS:
                    yield from self._hook(file, function)
                elif name == AROUND:
                    yield self._around(file, node, function)
                elif name == "__init__":
                    yield from _constructor(file, node, function)
                elif name in ("apply_async", "delay"):
                    yield from _through_bases(file, function, "apply_async", "delay")
                elif name in WHY_NOT:
                    raise Unclear(f"{name}: {WHY_NOT[name]}")
                else:
                    _check_member(file, node, name)
            except Unclear as problem:
                yield file.mark_at(function, str(problem))

    def _base(self, file: PythonFile, node: cst.BaseExpression) -> Site:
        text, imports = file.import_as(ENGINE, node)
        if imports and imports[0].alias:
            text, imports = ENGINE, (NewImport("taskmq"),)
        shared = any(each.startswith("celery.") for each in file.resolver.raw(node))
        return file.convert_at(
            node,
            "a native task class",
            file.replace(file.span(node), text),
            imports=imports,
            released=(node,) if shared else (),
        )

    def _hook(self, file: PythonFile, function: cst.FunctionDef) -> Iterator[Site]:
        name = function.name.value
        if sites := list(_through_bases(file, function, name)):  # The next round converts the hook.
            yield from sites
            return
        made = hook_edits(file, function)
        if made is not None:
            yield file.convert_at(
                function,
                "a native hook",
                *made.edits,
                imports=made.imports,
                safety=Safety.UNSAFE if made.guessed else None,
            )

    def _around(self, file: PythonFile, node: cst.ClassDef, function: cst.FunctionDef) -> Site:
        own = {each.name.value for each, _ in methods(node)}
        inside = file.span(function)
        inner = [
            each
            for each in file.nodes(cst.Attribute)
            if inside.start <= file.span(each).start < inside.end and _is_task_itself(file, each)
        ]
        if "run" in own or not inner:
            raise Unclear("__call__: let it call super().__call__(...), in a class without run()")
        return file.convert_at(
            function,
            "__call__ becomes run()",
            file.replace(file.span(function.name), "run"),
            *(_through_super(file, each, "run") for each in inner),
            released=tuple(inner),
        )

    # -- options ------------------------------------------------------------------------------

    def _options(self, file: PythonFile, node: cst.ClassDef) -> Iterator[Site]:
        lines = [each for each in node.body.body if isinstance(each, cst.SimpleStatementLine)]
        gone: list[cst.SimpleStatementLine] = []
        retrying: dict[str, tuple[cst.SimpleStatementLine, cst.BaseExpression]] = {}
        for line in lines:
            name, value = _bound(line)
            if value is None:
                continue
            is_json = (name, literal_text(value)) == ("serializer", "json")
            if (
                name in DROPPED
                or name == "abstract"
                or is_json
                or (name, _code(value)) in _AS_IT_IS
            ):
                gone.append(line)
                continue
            if name in RETRY_OPTIONS:
                retrying[name] = (line, value)
                continue
            try:
                _check_member(file, node, name)
                edit = _option(file, name, line, value)
            except Unclear as problem:
                yield file.mark_at(line, str(problem))
                continue
            if edit is not None:
                yield file.convert_at(line, "a policy of the class", edit)
        if retrying:
            yield self._policy(file, node, retrying)
        if not gone:
            return
        empty = len(gone) == len(node.body.body)
        edits = [file.replace(file.lines_of(each)) for each in gone[1 if empty else 0 :]]
        if empty:
            edits.append(file.replace(file.span(gone[0].body[0]), "pass"))
        yield file.convert_at(gone[0], "options that native tasks do not need", *edits)

    def _policy(
        self,
        file: PythonFile,
        node: cst.ClassDef,
        given: dict[str, tuple[cst.SimpleStatementLine, cst.BaseExpression]],
    ) -> Site:
        """Replace all retry options of a class with one policy."""
        first, *others = [line for line, _ in given.values()]
        text, imports = file.import_as("taskmq.Retry", first)
        try:
            if any(policy_options(file, each) for each in bases(node)):
                raise Unclear(
                    "a base class also has retry options: "
                    "set them all here, and derive from a class that has none"
                )
            policy = policy_of(file, {name: value for name, (_, value) in given.items()}, True)
        except Unclear as problem:
            return file.mark_at(first, f"{', '.join(given)}: {problem}")
        parts = comma_separated(policy.parts if policy is not None else [])
        return file.convert_at(
            first,
            "a policy of the class",
            file.replace(file.span(first.body[0]), f"retry = {text}(", *parts, ")"),
            *(file.replace(file.lines_of(each)) for each in others),
            imports=imports,
        )


_AS_IT_IS = frozenset(
    {("acks_late", "True"), ("typing", "True"), ("ignore_result", "False"), ("rate_limit", "None")}
)


def _is_replaced(file: PythonFile, base: cst.BaseExpression) -> bool:
    """``app.Task`` stays if it may be the app's own default class."""
    return is_base(file, base) and (
        file.is_(base, *TASK_CLASSES) or not file.facts.default_task_members
    )


def _through_bases(file: PythonFile, function: cst.FunctionDef, *names: str) -> Iterator[Site]:
    """Write the calls ``Base.method(self, ...)`` in a method with ``super()``."""
    inside = [each for each in file.nodes(cst.Attribute) if function in file.ancestors(each)]
    if named := [each for each in inside if each.attr.value in names and _is_of_base(file, each)]:
        edits = [_through_super(file, each, each.attr.value) for each in named]
        yield file.convert_at(function, "a call of super()", *edits, released=(*named,))


def _bound(line: cst.SimpleStatementLine) -> tuple[str, cst.BaseExpression | None]:
    """The one name that a line of a class binds, and the value."""
    (statement,) = line.body if len(line.body) == 1 else (None,)
    if isinstance(statement, cst.Assign) and len(statement.targets) == 1:
        target: cst.BaseExpression = statement.targets[0].target
    elif isinstance(statement, cst.AnnAssign):
        target = statement.target
    else:
        return "", None
    return (target.value, statement.value) if isinstance(target, cst.Name) else ("", None)


def _check_member(file: PythonFile, node: cst.ClassDef, name: str) -> None:
    """Raises `Unclear` for a member that only Celery uses, or that would hide a native one."""
    if any(file.is_(each, ENGINE) for each in bases(node)):
        return
    if name in INTERNALS and any(is_singleton(file, each) for each in bases(node)):
        raise Unclear(f"{name}: a unique job has no lock; remove this, and set unique_on")
    if name in CELERY_ONLY:
        raise Unclear(
            f"{name}: taskmq.Task does not use this; "
            "remove it, and pass any queue or priority to apply_async"
        )
    if name in HOOKS:
        raise Unclear(
            f"{name}: write this hook as a method, so that its arguments can be converted"
        )
    if name in NATIVE_ONLY or (name in OF_NATIVE - OF_CELERY and _had_member(file, node, name)):
        raise Unclear(f"{name}: taskmq.Task has its own member of this name; rename yours")


def _had_member(file: PythonFile, node: cst.ClassDef, name: str) -> bool:
    """Whether the Celery class had a member before this run, which also writes native options."""
    facts, full = file.facts, f"{file.resolver.module}.{node.name.value}"
    return facts.is_task_class(full, file.path) and name in facts.members(full, file.path)


def _constructor(file: PythonFile, node: cst.ClassDef, function: cst.FunctionDef) -> Iterator[Site]:
    """Pass on the arguments that a native base class gets. Celery gives it none."""
    if not _had_member(file, node, "__init__"):
        if any(is_base(file, file.bound_to(each)[0] or each) for each in bases(node)):
            raise Unclear(NOT_INIT)  # a class in a function
        return
    given, body = function.params, function.body
    attributes = [each for each in file.nodes(cst.Attribute) if body in file.ancestors(each)]
    used = {each.attr.value for each in attributes if dotted(each.value) == "self"}
    supers = [file.statement(each) for each in attributes if each.attr.value == "__init__"]
    statements = body.body[function.get_docstring() is not None :]
    is_plain = [each.name.value for each in given.params] == ["self"] and not given.kwonly_params
    if not is_plain or used & (OF_CELERY | OF_NATIVE) or not isinstance(body, cst.IndentedBlock):
        raise Unclear(NOT_INIT)
    first = statements[0] if statements else None
    rest = "".join(file.code(each) for each in statements if each not in supers)
    stars = [
        each.name.value
        for each in (given.star_arg, given.star_kwarg)
        if isinstance(each, cst.Param)
    ]
    is_direct = len(node.bases) == 1 and is_base(file, node.bases[0].value)
    if not isinstance(first, cst.SimpleStatementLine) or any(each in rest for each in stars):
        raise Unclear(NOT_INIT)
    start = file.code(first.body[0])
    if start == SUPER_INIT:
        if "(" in rest:
            yield file.report_at(function, "__init__ will run when a task's module is imported")
        return
    if supers == [first] and (is_direct or start == "super().__init__()"):
        edit = file.swap(first.body[0], SUPER_INIT)
    elif not supers and is_direct:
        at = file.span(first.body[0]).start
        edit = file.insert(at, SUPER_INIT + file.newline + file.text[file.line_start(at) : at])
    else:
        raise Unclear(NOT_INIT)
    released = tuple(each for each in attributes if each.attr.value == "__init__")
    edits = (file.swap(given, "self, *args, **kwargs"), edit)
    yield file.convert_at(function, "a native constructor", *edits, released=released)


def _code(value: cst.BaseExpression) -> str:
    return value.value if isinstance(value, cst.Name) else ""


def _option(
    file: PythonFile, name: str, line: cst.SimpleStatementLine, value: cst.BaseExpression
) -> Edit | None:
    """Translate one of Celery's options to a native one. Raises `Unclear`."""
    span = file.span(line.body[0])
    if name in RENAMED:
        return file.replace(span, f"{RENAMED[name]} = ", file.whole(value))
    if name == "ignore_result" and is_literal(value, "True"):
        return file.replace(span, "store_result = False")
    if name == "acks_late" and is_literal(value, "False"):
        return file.replace(span, 'ack = "on_receipt"')
    if name in ("ignore_result", "acks_late", "serializer"):
        raise Unclear(f"{name}: the engine has no such option, or not with this value")
    return None


def _through_super(file: PythonFile, method: cst.Attribute, name: str) -> Edit:
    """Write ``super().name``, also in place of ``Base.method(self, ...)``."""
    call, span = file.parent(method), file.span(method)
    if not isinstance(call, cst.Call) or not is_known_base(file, method.value):
        return file.replace(span, f"super().{name}")
    end = file.span(call.args[1]).start if call.args[1:] else file.span(call).end - 1
    return file.replace(Span(span.start, end), f"super().{name}(")


def _is_of_base(file: PythonFile, method: cst.Attribute) -> bool:
    """Whether this is ``Base.method``, in a class whose only base that is."""
    around = file.enclosing(method, cst.ClassDef)
    return around is not None and [*map(file.code, bases(around))] == [file.code(method.value)]


def _is_task_itself(file: PythonFile, node: cst.Attribute) -> bool:
    """Whether an attribute is what ``__call__`` of a class calls in the end."""
    if node.attr.value == AROUND:
        return is_super(node.value) or _is_of_base(file, node)
    return (
        node.attr.value == "run" and isinstance(node.value, cst.Name) and node.value.value == "self"
    )


RULE = TaskClasses()
