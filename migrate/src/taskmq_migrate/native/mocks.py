"""Find what a test does with the mock that a ``patch`` call creates."""

from __future__ import annotations

from collections.abc import Sequence

import libcst as cst

from taskmq_migrate.arguments import Arguments
from taskmq_migrate.names import dotted
from taskmq_migrate.pythonfile import PythonFile

from .flows import Use, uses_of, uses_of_variable

__all__ = ["is_only_counted", "target_count"]

COUNTS = frozenset(
    {"assert_called", "assert_called_once", "assert_not_called", "call_count", "called"}
    | {"reset_mock"}
)


def target_count(call: cst.CSTNode) -> int:
    """How many arguments name the target: 1 for ``patch``, 2 for ``patch.object``, else 0."""
    name = f".{dotted(call.func)}" if isinstance(call, cst.Call) else ""
    return 1 if name.endswith(".patch") else 2 if name.endswith(".patch.object") else 0


def is_only_counted(file: PythonFile, patch: cst.Call) -> bool:
    """Whether nothing looks at the arguments of the calls that a patch receives."""
    given = Arguments.of(patch)
    is_plain = len(given.positional) == target_count(patch) and not given.keywords
    uses = _uses(file, patch) if is_plain and not given.open else None
    return uses is not None and all(
        isinstance(parent := file.parent(each.node), cst.Attribute) and parent.attr.value in COUNTS
        for each in uses
    )


def _uses(file: PythonFile, patch: cst.Call) -> list[Use] | None:
    """The uses of the mock; None if they cannot be found."""
    parent = file.parent(patch)
    if isinstance(parent, cst.WithItem):
        if parent.asname is None:
            return []
        name = parent.asname.name
        return uses_of_variable(file, name) if isinstance(name, cst.Name) else None
    if not isinstance(parent, cst.Decorator):
        return uses_of(file, patch) if dotted(patch.func).startswith("mocker.") else None
    owner = file.parent(parent)
    if not isinstance(owner, cst.FunctionDef | cst.ClassDef):
        return None
    below = _mocks_passed(owner.decorators[list(owner.decorators).index(parent) + 1 :])
    if isinstance(owner, cst.FunctionDef):
        return _uses_of_parameter(file, owner, below)
    found = [
        _uses_of_parameter(file, each, _mocks_passed(each.decorators) + below)
        for each in owner.body.body
        if isinstance(each, cst.FunctionDef) and each.name.value.startswith("test")
    ]
    return None if None in found else [use for each in found for use in each or ()]


def _mocks_passed(decorators: Sequence[cst.Decorator]) -> int:
    """How many of the decorators pass a mock to the function."""
    calls = [each.decorator for each in decorators if isinstance(each.decorator, cst.Call)]
    return sum(
        0 < target_count(call) == len(given.positional) and "new" not in given.keywords
        for call in calls
        for given in [Arguments.of(call)]
    )


def _uses_of_parameter(file: PythonFile, test: cst.FunctionDef, index: int) -> list[Use] | None:
    parameters = [each for each in test.params.params if each.name.value not in ("self", "cls")]
    receiver = parameters[index] if index < len(parameters) else test.params.star_arg
    return uses_of_variable(file, receiver.name) if isinstance(receiver, cst.Param) else None
