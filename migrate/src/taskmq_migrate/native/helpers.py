"""Find the functions that a bound task passes its ``self`` to."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import libcst as cst

from taskmq_migrate.parsing.pythonfile import PythonFile

from .bodies import bound_parameter
from .flows import call_with

__all__ = [
    "callee_of",
    "class_of",
    "helper_attributes",
    "owner_of_callee",
    "parameter_for",
    "self_as_value",
]


def self_as_value(file: PythonFile) -> Iterator[tuple[cst.FunctionDef, cst.Name]]:
    """Each use of a bound task's ``self`` that is not an attribute access, with the task."""
    owners = {
        parameter: function
        for function in file.nodes(cst.FunctionDef)
        if function.decorators and (parameter := bound_parameter(file, function)) is not None
    }
    for owner, node in _references(file, list(owners)):
        if not isinstance(file.parent(node), cst.Attribute):
            yield owners[owner], node


def callee_of(file: PythonFile, call: cst.Call) -> tuple[cst.BaseExpression, Sequence[cst.Arg]]:
    """The function that gets a call's arguments, and those arguments, seen through ``partial``."""
    if call.args and file.is_(call.func, "functools.partial"):
        return call.args[0].value, call.args[1:]
    return call.func, call.args


def class_of(file: PythonFile, receiver: cst.BaseExpression) -> cst.BaseExpression | None:
    """What may be the class that has a receiver's methods: ``Report`` for ``Report()`` and for a
    variable that is only assigned that, and the single base class for ``super()``."""
    value = file.bound_to(receiver)[0] if isinstance(receiver, cst.Name) else receiver
    if not isinstance(value, cst.Call):
        return None
    if not file.is_(value.func, "builtins.super"):
        return value.func
    around = file.enclosing(value, cst.ClassDef)
    return around.bases[0].value if around and len(around.bases) == 1 and not value.args else None


def owner_of_callee(file: PythonFile, call: cst.Call) -> cst.BaseExpression:
    """The function or class that a call goes to, or the class whose method it is."""
    callee = callee_of(file, call)[0]
    return (class_of(file, callee.value) if isinstance(callee, cst.Attribute) else None) or callee


def parameter_for(
    function: cst.FunctionDef, arguments: Sequence[cst.Arg], argument: cst.Arg
) -> cst.Param | None:
    """The parameter that receives one of a call's arguments."""
    parameters = function.params
    if argument.keyword is not None:
        named = (*parameters.params, *parameters.kwonly_params)
        return next((each for each in named if each.name.value == argument.keyword.value), None)
    if argument not in arguments:
        return None
    position = list(arguments).index(argument)
    positional = (*parameters.posonly_params, *parameters.params)
    if position >= len(positional) or any(each.star for each in arguments[: position + 1]):
        return None
    return positional[position]


def helper_attributes(file: PythonFile) -> list[cst.Attribute]:
    """The attributes that this file's functions read from a task that passed itself to them."""
    parameters = []
    for _, node in self_as_value(file):
        call, argument = call_with(file, node), file.parent(node)
        if call is None or not isinstance(argument, cst.Arg):
            continue
        callee, arguments = callee_of(file, call)
        bound = file.resolver.assignments(callee) if isinstance(callee, cst.Name) else []
        if len(bound) == 1 and isinstance(function := bound[0].node, cst.FunctionDef):
            parameters.append(parameter_for(function, arguments, argument))
    uses = _references(file, [each for each in parameters if each is not None])
    return [each for _, node in uses if isinstance(each := file.parent(node), cst.Attribute)]


def _references(
    file: PythonFile, parameters: Sequence[cst.Param]
) -> Iterator[tuple[cst.Param, cst.Name]]:
    names = {each.name.value for each in parameters}
    for node in file.nodes(cst.Name) if names else ():
        if node.value not in names:
            continue
        parent = file.parent(node)
        is_label = (
            (isinstance(parent, cst.Arg) and parent.keyword is node)
            or (isinstance(parent, cst.Attribute) and parent.attr is node)
            or (isinstance(parent, cst.Param) and parent.name is node)
        )
        for each in () if is_label else file.resolver.assignments(node):
            if isinstance(each.node, cst.Param) and each.node in parameters:
                yield each.node, node
