"""Mark the members of a running task and of its request that a converted app lacks."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.model import Example, NewImport, Page, Site
from taskmq_migrate.native.bodies import bound_parameter, is_engine_decorator, task_members
from taskmq_migrate.native.flows import call_with, is_only_shown
from taskmq_migrate.native.taskattributes import MISSING_FIELDS, OF_CELERY, OF_CONVERTED, OF_NATIVE
from taskmq_migrate.native.taskclasses import members_of
from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

WORKING = OF_CONVERTED | {"__class__", "__module__", "__name__", "throws"} | (OF_NATIVE - OF_CELERY)
NO_ATTRIBUTE = "a converted task has no such attribute"
NO_FIELD = "a converted task's request has no such field"
WHOLE = "request: a converted task's request has fewer fields; read the ones that you need here"
OF_ANY_APP = frozenset({"AsyncResult", "conf", "send_task"})
WHY_NOT = {
    "replace": "build its signature or canvas in this function, and return self.replace(...)",
    "root_id": "pass that job's id as an argument",
    "parent_id": "pass that job's id as an argument",
}


class Request(PythonRule):
    id = "TMQ112"
    title = "members of self and self.request that only Celery has are marked"
    words = ("elery", "taskmq", "task.backend", *(f".request.{each}" for each in MISSING_FIELDS))
    page = Page(
        why="A task's body stays as it is: a converted app has Celery's common members, such as "
        "request.retries and update_state. Any other holds the last step back.",
        risk="A helper that gets the task is checked only if it uses it as only a task can be.",
        examples=(
            Example(
                "tasks.py",
                after="from celery import shared_task\n\n\n"
                "@shared_task(bind=True)\ndef fetch(self, url):\n"
                f"    # TODO(taskmq-migrate TMQ112): root_id: {WHY_NOT['root_id']}\n"
                "    print(self.request.retries, self.request.root_id)\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for function, node in task_members(file):
            name = node.attr.value
            if name == "request":
                yield from _request(file, node)
            elif _is_projects_own(name) or (function and name in members_of(file, function)):
                continue
            elif _is_target(file, node):
                yield file.mark_at(node, f"{name}: after the last step, it cannot be assigned")
            elif name == "app" and function and bound_parameter(file, function) is not None:
                yield from _own_app(file, function, node)
            elif name == "app" and not function and key_of(file.parent(node)) not in OF_ANY_APP:
                yield file.mark_at(node, "app: import the app here, so that its uses are checked")
            elif name not in WORKING:  # TMQ130 converts a replace together with its canvas.
                yield file.mark_at(node, f"{name}: {WHY_NOT.get(name, NO_ATTRIBUTE)}")


def _request(file: PythonFile, request: cst.BaseExpression) -> Iterator[Site]:
    """Check each field that is read, also through a local variable."""
    use, call = file.parent(request), call_with(file, request)
    if isinstance(use, cst.Assign) and isinstance(name := use.targets[0].target, cst.Name):
        bound = file.resolver.assignments(name)
        for each in bound[0].references if len(bound) == 1 else ():
            yield from _request(file, each) if each is not name else ()
        if len(bound) == 1:
            return
    if isinstance(use, cst.Attribute):
        field, getter = use.attr.value, file.parent(use)
        if field == "get" and isinstance(getter, cst.Call) and getter.args:
            field = literal_text(getter.args[0].value) or ""
    elif call is not None and file.is_(call.func, "builtins.getattr", "builtins.hasattr"):
        field = literal_text(call.args[1].value) or ""
    else:
        is_tested = isinstance(use, cst.If | cst.IfExp | cst.BooleanOperation | cst.UnaryOperation)
        field = "id" if is_tested or is_only_shown(file, request) else ""
    if not field or field == "__dict__":
        yield file.mark_at(request, WHOLE)
    elif isinstance(use, cst.Attribute) and _is_target(file, use):
        yield file.mark_at(
            request, f"{field}: after the last step, a request's fields are read-only"
        )
    elif field in MISSING_FIELDS:
        yield file.mark_at(request, f"{field}: {WHY_NOT.get(field, NO_FIELD)}")


def _is_projects_own(name: str) -> bool:
    """Whether an attribute is state or a method that the project added to its task."""
    return name not in OF_CELERY | OF_NATIVE


def _is_target(file: PythonFile, node: cst.CSTNode) -> bool:
    parent = file.parent(node)
    return isinstance(parent, cst.AssignTarget | cst.AugAssign) and parent.target is node


def _own_app(file: PythonFile, function: cst.FunctionDef, node: cst.Attribute) -> Iterator[Site]:
    """``self.app`` becomes the app by its name. TMQ118 then sees how it is used."""
    decorator = function.decorators[0].decorator
    maker = decorator.func if isinstance(decorator, cst.Call) else decorator
    if is_engine_decorator(file, maker):
        return  # TMQ110 removes .engine first.
    text, imports = "", tuple[NewImport, ...]()
    if isinstance(maker, cst.Attribute) and file.is_app(maker.value):
        text = dotted(maker.value)
        bindings = (file.resolver.scope(node) or file.global_scope)[text.partition(".")[0]]
        text = "" if any(each.scope.kind != "global" for each in bindings) else text
    if not text:
        text, imports = file.import_as("celery.current_app", node)
    yield file.convert_at(node, "the app", file.replace(file.span(node), text), imports=imports)


RULE = Request()
