"""Convert the definition of a project's own task decorator, for all of its tasks at once."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace

import libcst as cst

from taskmq_migrate.analysis.taskmakers import callee, outermost_call
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.model import Edit, NewImport
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .expansion import expansion_of
from .flows import method_call
from .keptoptions import OF_FUNCTION, kept_option, split_options
from .layout import Option, unchanged, with_options
from .makers import decorated_by, maker_references, options_call, owner_of
from .optionrewrite import as_text, check_maker, native_maker, native_options
from .retrying import OPTIONS as RETRY_OPTIONS
from .taskclasses import is_known_base
from .taskhooks import HOOKS
from .taskoptions import KEPT, NATIVE, RENAMED, SAME, unpacked

__all__ = ["Rewrite", "form_of", "keeping_options", "makers_of", "rewrite_definition"]

CONVERT_FALSE = Option(("convert=False",))


@dataclass
class Rewrite:
    """The edits that make a decorator native, and what its tasks need to know about it."""

    edits: list[Edit] = field(default_factory=list)
    imports: list[NewImport] = field(default_factory=list)
    released: list[cst.CSTNode] = field(default_factory=list)
    options: set[str] = field(default_factory=set)
    parameters: set[str] = field(default_factory=set)
    forwards: bool = False


def form_of(file: PythonFile, name: str) -> DecoratorForm:
    """Describe the decorator, or the alias of ``app.task``, that has a global name in a file."""
    full = f"{file.resolver.module}.{name}"
    form = DecoratorForm(full, file.path, expansion=expansion_of(file, name))
    if file.facts.is_task_decorator(full, file.path):
        return replace(form, is_expanded=True)
    file.keeps_celery_app = True
    with suppress(Unclear):
        keeping_options(file, makers_of(file, name))
        form = replace(form, can_keep_options=True)
    try:
        made = rewrite_definition(file, name)
    except Unclear:
        return replace(form, is_expanded=form.expansion is not None)
    return replace(
        form,
        is_convertible=True,
        options=frozenset(made.options),
        parameters=frozenset(made.parameters),
        forwards=made.forwards,
    )


def rewrite_definition(file: PythonFile, name: str) -> Rewrite:
    """Raises `Unclear` if the decorator may depend on Celery's options or task objects."""
    bindings = file.global_scope[name]
    definition = bindings[0].node if len(bindings) == 1 else None
    if not isinstance(definition, cst.FunctionDef | cst.Name):
        raise Unclear("it is not one plain function or assignment")
    function = definition if isinstance(definition, cst.FunctionDef) else None
    if function is not None and function.decorators:
        raise Unclear("it has a decorator itself")
    makers = makers_of(file, name)
    made = Rewrite()
    for maker in makers:
        _convert_maker(file, maker, function, made)
    if function is not None:
        named = (*function.params.params, *function.params.kwonly_params)
        made.parameters.update(each.name.value for each in named)
        made.edits += _convert_keywords(file, function, makers, made)
    return made


def makers_of(file: PythonFile, name: str) -> list[cst.Name | cst.Attribute]:
    """What makes the tasks in the definition of a decorator. Raises `Unclear`."""
    owner = f"{file.resolver.module}.{name}"
    makers = [
        each
        for each in maker_references(file)
        if f"{owner_of(file, each)}.".startswith(f"{owner}.") and not file.is_(each, owner)
    ]
    if not makers:
        raise Unclear("it does not call @shared_task or @app.task itself")
    return makers


def _call_of(file: PythonFile, maker: cst.BaseExpression) -> cst.Call | None:
    """The call that gives Celery's own decorator its options. Raises `Unclear`."""
    if not file.is_task_decorator(maker):
        raise Unclear(f"{file.code(maker)} cannot be traced to @shared_task or @app.task")
    check_maker(file, maker)
    call = options_call(file, maker)
    if call is None and decorated_by(file, maker) is None:
        raise Unclear(f"it passes {file.code(maker)} on")
    return call


def _convert_maker(
    file: PythonFile, maker: cst.BaseExpression, function: cst.FunctionDef | None, made: Rewrite
) -> None:
    call = _call_of(file, maker)
    is_partial = call is not None and call.func is not maker
    _check_only_returned(file, call if call is not None and is_partial else maker, function)
    arguments = list(call.args[is_partial:]) if call is not None else []
    positional = [each for each in arguments if each.keyword is None and each.star != "**"]
    forwarded = [each for each in arguments if _is_own_keywords(file, each.value, function)]
    fixed = [each for each in arguments if each not in (*positional, *forwarded)]
    given = unpacked(file, [(each.keyword, each.value) for each in fixed])
    if unusable := sorted(given.keys() & {*NATIVE, *HOOKS}):
        raise Unclear(f"{unusable[0]} is not set on a task")
    if any(_is_local(file, given[each]) for each in given.keys() & RETRY_OPTIONS):
        raise Unclear("it computes retry options")
    if file.keeps_celery_app:
        options, imports = split_options(file, maker, fixed, None)
    else:
        options, imports = native_options(file, maker, given, None)
    made.options.update(given, (KEPT for each in options if each.parts[0] == f"{KEPT}="))
    made.forwards |= is_partial or bool(forwarded)
    made.imports += imports
    # The decorator may change arguments, and it does not know its tasks' annotations.
    options = [*(unchanged(file, each) for each in positional), *options, CONVERT_FALSE]
    _replace(file, maker, [*options, *(unchanged(file, each) for each in forwarded)], made)


def keeping_options(file: PythonFile, makers: Sequence[cst.BaseExpression]) -> Rewrite:
    """Make native tasks with Celery's options, whatever these are. Raises `Unclear`."""
    made = Rewrite()
    for maker in makers:
        call = _call_of(file, maker)
        is_partial = call is not None and call.func is not maker
        arguments = call.args[is_partial:] if call is not None else ()
        kept = [
            each
            for each in arguments
            if each.star == "**" or (each.keyword and each.keyword.value not in OF_FUNCTION)
        ]
        if is_partial:
            raise Unclear("it is a partial")
        options = [unchanged(file, each) for each in arguments if each not in kept]
        options += kept_option(file, kept, is_needed=True)  # for Celery's names
        _replace(file, maker, [*options, CONVERT_FALSE], made)
    return made


def _replace(
    file: PythonFile, maker: cst.BaseExpression, options: list[Option], made: Rewrite
) -> None:
    call = options_call(file, maker)
    head, imports, released = native_maker(file, maker)
    made.imports += imports
    made.released += released
    if call is not None and call.func is not maker:  # partial(...)
        head, options = (file.whole(call.func),), [Option(head), *options]
    where = call or maker
    shown = with_options(file, where, head, options)
    made.edits.append(file.replace(file.span(where), *as_text(file, where, shown)))


def _is_local(file: PythonFile, value: cst.BaseExpression) -> bool:
    span = file.span(value)
    return any(
        binding.scope.kind == "function"
        for name in file.nodes(cst.Name)
        if span.start <= file.span(name).start < span.end
        for binding in file.resolver.assignments(name)
    )


def _is_own_keywords(file: PythonFile, node: cst.CSTNode, function: cst.FunctionDef | None) -> bool:
    own = None if function is None else function.params.star_kwarg
    bound = file.resolver.assignments(node) if isinstance(node, cst.Name) else []
    return own is not None and [each.node for each in bound] == [own]


def _check_only_returned(
    file: PythonFile, node: cst.BaseExpression, function: cst.FunctionDef | None
) -> None:
    """Raises `Unclear` if the decorator does more with the task than to return it."""
    inner = decorated_by(file, node)
    value = outermost_call(file, node)
    parent = file.parent(value)
    if inner is not None and inner.decorators[0] is parent:
        _check_variable(file, inner.name, function)
    elif isinstance(parent, cst.Assign) and function is not None:
        _check_variable(file, parent.targets[0].target, function)
    elif isinstance(parent, cst.IfExp) and parent.test is not value:
        _check_only_returned(file, parent, function)
    elif isinstance(parent, cst.Return | cst.Lambda):
        _check_local_calls(file, parent, function)
    elif function is not None or not isinstance(parent, cst.Assign | cst.AnnAssign):
        raise Unclear("it uses the task that it makes, or passes it on")


def _check_variable(
    file: PythonFile, variable: cst.CSTNode, function: cst.FunctionDef | None
) -> None:
    bound = file.resolver.assignments(variable) if isinstance(variable, cst.Name) else []
    if len(bound) != 1 or bound[0].scope.kind != "function" or not bound[0].references:
        raise Unclear("it does not return the task that it makes")
    for use in bound[0].references:
        if file.parent(variable) in [*file.ancestors(use)]:  # The inner function calls its task.
            raise Unclear("it uses the task that it makes, or passes it on")
        call = file.parent(use)
        if isinstance(call, cst.Call) and any(
            each.keyword or each.star == "**" for each in call.args
        ):
            raise Unclear("it adds options in a second call")
        _check_only_returned(file, use, function)


def _check_local_calls(
    file: PythonFile, returned: cst.CSTNode, function: cst.FunctionDef | None
) -> None:
    """The same for the callers of the nested function that returns the task."""
    holder = file.enclosing(returned, cst.FunctionDef)
    if holder is None or holder is function:
        return
    uses = [use for each in file.resolver.assignments(holder.name) for use in each.references]
    if not uses:
        raise Unclear("it does not return the task that it makes")
    for use in uses:
        if holder not in file.ancestors(use):
            _check_only_returned(file, use, function)


def _convert_keywords(
    file: PythonFile,
    function: cst.FunctionDef,
    makers: list[cst.Name | cst.Attribute],
    made: Rewrite,
) -> Iterator[Edit]:
    """Follow ``**options``, whose keys will be native ones. Raises `Unclear`."""
    own = function.params.star_kwarg
    calls = [options_call(file, each) for each in makers]
    for binding in file.resolver.assignments(own.name) if own is not None else ():
        for use in binding.references:
            argument = file.parent(use)
            if isinstance(argument, cst.Arg) and argument.star == "**":
                call = cst.ensure_type(file.parent(argument), cst.Call)
                if call in calls or _calls_itself(file, call, function):
                    continue
            yield from _convert_key(file, use, made)


def _calls_itself(file: PythonFile, call: cst.Call, function: cst.FunctionDef) -> bool:
    is_partial = file.is_(call.func, "functools.partial")
    target = call.args[0].value if is_partial else callee(call)
    named = {each.name.value for each in (*function.params.params, *function.params.kwonly_params)}
    is_own = Arguments.of(call).keywords.keys() <= named
    return is_own and file.names(target) == file.names(function.name)


def _convert_key(file: PythonFile, use: cst.Name, made: Rewrite) -> Iterator[Edit]:
    method, call = method_call(file, use) or ("", None)
    key = call.args[0].value if call is not None and call.args else None
    name = literal_text(key)
    if call is None or key is None or name is None or method not in ("get", "pop", "setdefault"):
        raise Unclear(f"it reads or changes {use.value}")
    if method == "pop" and name not in NATIVE:
        made.parameters.add(name)
    elif name in RENAMED:
        made.options.add(name)
        yield file.swap(key, f'"{RENAMED[name]}"')
    elif name == "base" and not is_known_base(file, call.args[-1].value):
        raise Unclear("its base is not a task class of this project")
    elif name in (*SAME, "base"):
        made.options.update([name] if method == "setdefault" else [])
    else:
        raise Unclear(f"it reads or sets {name}, which a native task spells differently")
