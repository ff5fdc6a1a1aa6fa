"""Find the tasks that are not functions with a known decorator."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.analysis.taskmakers import callee, has_function_argument, outermost_call
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.native.bodies import makes_task
from taskmq_migrate.native.makers import decorated_by, is_in_wrapper, name_of_call
from taskmq_migrate.native.taskoptions import KEPT
from taskmq_migrate.parsing.pythonfile import PythonFile

__all__ = ["IN_A_CALL", "NOT_DECORATED", "irregular_tasks"]

IN_A_CALL = "a call makes this task; write it as the decorator of a top-level function"
AS_A_CLASS = "this task is a class; move its run() to a task function with this base= and name="
NOT_DECORATED = (IN_A_CALL, AS_A_CLASS)


def irregular_tasks(
    file: PythonFile, references: Sequence[cst.Name | cst.Attribute]
) -> Iterator[tuple[cst.CSTNode, str, str]]:
    """Each task's place, its full name, and why it is blocked unless TMQ124 converts it. A native
    one has no reason."""
    module = file.resolver.module
    for node in references:
        call = outermost_call(file, node)
        if has_function_argument(call) and not (
            decorated_by(file, node) or is_in_wrapper(file, node)
        ):
            yield (node, name_of_call(file, node), IN_A_CALL)
    for made in file.nodes(cst.Call) if f"{KEPT}=" in file.text else ():
        is_native = KEPT in Arguments.of(made).keywords and makes_task(file, made.func)
        is_made = is_native and has_function_argument(outermost_call(file, made.func))
        if is_made and not is_in_wrapper(file, made):
            yield (made, name_of_call(file, made.func), "")
    for method in file.nodes(cst.Attribute):
        owner, user = method.value, file.parent(method)
        if method.attr.value == "register" and key_of(owner) == "tasks":
            owner = owner.value if isinstance(owner, cst.Attribute) else owner
        elif method.attr.value != "register_task":
            continue
        if not file.is_app(owner):
            continue
        if isinstance(user, cst.Call) and user.args and not file.is_task(user.args[0].value):
            yield (method, f"{module}.{key_of(callee(user.args[0].value)) or 'task'}", AS_A_CLASS)
        elif (kind := file.enclosing(method, cst.ClassDef)) and isinstance(user, cst.Decorator):
            yield (method, f"{module}.{kind.name.value}", AS_A_CLASS)
