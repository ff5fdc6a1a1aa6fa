"""Read a project's own task decorator that does nothing but add options."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import libcst as cst

from taskmq_migrate.analysis.taskmakers import callee, outermost_call
from taskmq_migrate.index.decoratorforms import Code, Expansion, Global
from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.parsing.scopes import Assignment
from taskmq_migrate.problems import Unclear

from .flows import method_call
from .makers import maker_references, options_call, owner_of
from .taskoptions import unpacked

__all__ = ["expansion_of"]

Options = dict[str, cst.BaseExpression]
NOT_PLAIN = "it does more than to add options"
TESTS = frozenset({"None", "callable", "len"})
"""The names, besides parameters, with which a decorator tells ``@job`` from ``@job(...)``."""


def expansion_of(file: PythonFile, name: str) -> Expansion | None:
    """The call that a global name stands for as a decorator; None if it does more than that."""
    bindings = file.global_scope[name]
    definition = bindings[0].node if len(bindings) == 1 else None
    owner = f"{file.resolver.module}.{name}"
    makers = [
        each
        for each in maker_references(file)
        if owner_of(file, each) == owner and dotted(each) != name
    ]
    try:
        if isinstance(definition, cst.FunctionDef) and makers and not definition.decorators:
            return _Function(file, definition, makers).expansion()
        if isinstance(definition, cst.Name) and len(makers) == 1:
            return _preset(file, makers[0])
    except Unclear:
        return None
    return None


def _preset(file: PythonFile, maker: cst.BaseExpression) -> Expansion:
    call = options_call(file, maker)
    arguments = [each for each in (call.args if call else ()) if each.value is not maker]
    is_assigned = isinstance(file.parent(call or maker), cst.Assign | cst.AnnAssign)
    if not is_assigned or any(each.keyword is None and each.star != "**" for each in arguments):
        raise Unclear(NOT_PLAIN)
    given = unpacked(file, [(each.keyword, each.value) for each in arguments])
    options = {name: _code(file, value) for name, value in given.items()}
    return Expansion(_code(file, maker), options, frozenset(options))


class _Function:
    """A function whose statements only set default options and return the maker's result."""

    def __init__(
        self, file: PythonFile, function: cst.FunctionDef, makers: Sequence[cst.BaseExpression]
    ) -> None:
        self.file = file
        self.function = function
        self.makers = makers
        own = function.params.star_kwarg
        self.keywords = own.name.value if own is not None else None
        self.named = {
            each.name.value: each
            for each in (*function.params.params, *function.params.kwonly_params)
        }

    def expansion(self) -> Expansion:
        file, defaults = self.file, dict[str, cst.BaseExpression]()
        for statement in _statements(self.function.body):
            if (default := self._default(statement)) is not None:
                defaults.setdefault(*default)
            elif not self._is_merge(statement):
                self._check(statement)
        calls = [options_call(file, each) for each in self.makers]
        keywords = [
            [each for each in (call.args if call else ()) if each.keyword or each.star == "**"]
            for call in calls
        ]
        written = {
            (
                file.code(maker),
                *(file.code(each.value) for each in given),
                *(dotted(each.keyword) for each in given),
            )
            for maker, given in zip(self.makers, keywords, strict=True)
        }
        if len(written) > 1:
            raise Unclear(NOT_PLAIN)
        merged, fixed = self._options(keywords[0])
        defaults = merged | defaults
        options: dict[str, Code] = {}
        set_by: dict[str, str] = {}
        for name, value in (defaults | fixed).items():
            parameter = self.named.get(dotted(value))
            if parameter is None:
                options[name] = _code(file, value)
            elif set_by.setdefault(parameter.name.value, name) != name or name in defaults:
                raise Unclear(NOT_PLAIN)
            elif parameter.default is not None:
                options[name] = _code(file, parameter.default)
        parameters = {name: set_by.get(name, "") for name in self.named}
        overridable = frozenset({*(defaults.keys() - fixed.keys()), *set_by.values()})
        return Expansion(_code(file, self.makers[0]), options, overridable, parameters)

    def _default(self, statement: cst.CSTNode) -> tuple[str, cst.BaseExpression] | None:
        """The option and value of ``options.setdefault("name", value)``."""
        call = statement.value if isinstance(statement, cst.Expr) else None
        if not isinstance(call, cst.Call) or dotted(call.func) != f"{self.keywords}.setdefault":
            return None
        name = literal_text(call.args[0].value) if len(call.args) > 1 else None
        return None if name is None else (name, call.args[1].value)

    def _is_merge(self, statement: cst.CSTNode) -> bool:
        """Whether this is ``merged = {**DEFAULTS, **options}``, for a name that is bound once."""
        if not isinstance(statement, cst.Assign) or not isinstance(statement.value, cst.Dict):
            return False
        is_last = statement is [*_statements(self.function.body)][-2]
        return is_last and self.file.bound_to(statement.targets[0].target)[0] is statement.value

    def _options(self, arguments: Sequence[cst.Arg]) -> tuple[Options, Options]:
        """The options that a task's keywords replace, and the others."""
        defaults: Options = {}
        fixed = []
        forwards = False
        for each in arguments:
            bound = self._bindings(each.value)
            is_local = any(one.scope.kind == "function" for one in bound)
            value = (self.file.bound_to(each.value)[0] if is_local else None) or each.value
            items = value.elements if isinstance(value, cst.Dict) and not each.keyword else ()
            if not each.keyword and dotted(value) == self.keywords:
                forwards = True
            elif (
                items
                and isinstance(items[-1], cst.StarredDictElement)
                and dotted(items[-1].value) == self.keywords
            ):
                forwards = True
                first = cst.ensure_type(value, cst.Dict).with_changes(elements=items[:-1])
                defaults = unpacked(self.file, [(None, first)])
            else:
                fixed.append((each.keyword, each.value))
        if self.keywords is not None and not forwards:
            raise Unclear(NOT_PLAIN)  # It swallows its keywords.
        return defaults, unpacked(self.file, fixed)

    def _check(self, statement: cst.CSTNode) -> None:
        """Raises `Unclear` for a statement with an effect of its own."""
        if isinstance(statement, cst.FunctionDef) and not statement.decorators:
            inside = [*_statements(statement.body)]
        elif isinstance(statement, cst.If):
            self._check_test(statement.test)
            inside = [*_statements(statement.body), *filter(None, [statement.orelse])]
        elif isinstance(statement, cst.Else):
            inside = [*_statements(statement.body)]
        elif isinstance(statement, cst.Return) and statement.value is not None:
            return self._check_result(statement.value)
        elif isinstance(statement, cst.Expr) and literal_text(statement.value) is not None:
            return None
        else:
            raise Unclear(NOT_PLAIN)
        for each in inside:
            self._check(each)
        return None

    def _check_test(self, test: cst.BaseExpression) -> None:
        for name in _names_in(self.file, test):
            is_local = any(each.scope.kind == "function" for each in self._bindings(name))
            if (name.value not in TESTS and not is_local) or method_call(self.file, name):
                raise Unclear(NOT_PLAIN)

    def _check_result(self, value: cst.BaseExpression) -> None:
        """A maker or a nested function, which gets the decorated function unchanged."""
        if isinstance(value, cst.IfExp):
            self._check_test(value.test)
            self._check_result(value.body)
            return self._check_result(value.orelse)
        if isinstance(value, cst.Lambda):
            return self._check_result(value.body)
        if isinstance(value, cst.Call) and self._defers_itself(value):
            return None
        target, call = callee(value), value
        is_nested = any(
            isinstance(each.node, cst.FunctionDef) and each.scope.kind == "function"
            for each in self._bindings(target)
        )
        if not is_nested and not (
            target in self.makers and outermost_call(self.file, target) is value
        ):
            raise Unclear(NOT_PLAIN)
        while isinstance(call, cst.Call):
            for argument in call.args:
                given = argument.value
                given = given.value if isinstance(given, cst.Subscript) else given
                nodes = [each.node for each in self._bindings(given)]
                is_parameter = len(nodes) == 1 and isinstance(nodes[0], cst.Param)
                if argument.keyword is None and argument.star != "**" and not is_parameter:
                    raise Unclear(NOT_PLAIN)
            call = call.func
        return None

    def _defers_itself(self, call: cst.Call) -> bool:
        """Whether this is ``partial(job, ...)`` with each keyword parameter passed on unchanged."""
        if not call.args or not self.file.is_(call.func, "functools.partial"):
            return False
        first, *others = call.args
        passed = {(dotted(each.keyword) or each.star, dotted(each.value)) for each in others}
        own = {(name, name) for name in [*self.named][1:]}
        own |= {("**", self.keywords)} if self.keywords else set()
        return dotted(first.value) == self.function.name.value and passed == own

    def _bindings(self, node: cst.CSTNode) -> list[Assignment]:
        return self.file.resolver.assignments(node) if isinstance(node, cst.Name) else []


def _statements(body: cst.BaseSuite) -> Iterator[cst.CSTNode]:
    for each in body.body:
        yield from each.body if isinstance(each, cst.SimpleStatementLine) else (each,)


def _names_in(file: PythonFile, node: cst.CSTNode) -> Iterator[cst.Name]:
    """The variables that an expression reads."""
    span = file.span(node)
    for name in file.nodes(cst.Name):
        parent = file.parent(name)
        is_label = (isinstance(parent, cst.Attribute) and parent.attr is name) or (
            isinstance(parent, cst.Arg) and parent.keyword is name
        )
        if not is_label and span.start <= file.span(name).start < span.end:
            yield name


def _code(file: PythonFile, node: cst.BaseExpression) -> Code:
    """Raises `Unclear` if the expression reads a local variable."""
    span, parts = file.whole(node), list[str | Global]()
    start = span.start
    for name in sorted(_names_in(file, node), key=file.span):
        bindings = file.resolver.assignments(name)
        if name.value in ("True", "False", "None") or all(each.node is None for each in bindings):
            if not bindings and file.stars:
                raise Unclear(NOT_PLAIN)
            continue
        if any(each.scope.kind != "global" for each in bindings):
            raise Unclear(NOT_PLAIN)
        fulls = file.resolver.raw(name)
        full = min(fulls) if len(fulls) == 1 else f"{file.resolver.module}.{name.value}"
        is_submodule = any(
            isinstance(each.node, cst.Import)
            and any("." in one.evaluated_name for one in each.node.names)
            for each in bindings
        )
        if is_submodule:  # `import a.b` binds `a`, which another module could import without `b`.
            full = f"{file.resolver.module}.{name.value}"
        parts += (file.text[start : file.span(name).start], Global(name.value, full))
        start = file.span(name).end
    return (*parts, file.text[start : span.end])
