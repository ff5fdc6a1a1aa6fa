"""Uses of the app object. An attribute that only Celery's app has is marked."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.defaultapp import own_default_app
from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.index.facts import NATIVE_CURRENT_APP
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.annotations import is_annotation
from taskmq_migrate.native.appattributes import OF_CELERY_APP
from taskmq_migrate.native.bodies import is_of_library
from taskmq_migrate.native.canvas import is_of_task
from taskmq_migrate.native.flows import method_call, uses_of
from taskmq_migrate.native.replacements import import_from_compat
from taskmq_migrate.native.taskclasses import check_default_base
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

from .tmq126_broker import CONNECTIONS

CURRENT_APP = ("celery.current_app", "celery._state.current_app")
OTHER_RULES = frozenset({"conf", "control", "task", "timezone", *CONNECTIONS})
KEPT = frozenset(
    {"autodiscover_tasks", "config_from_envvar", "config_from_object", "main", "send_task"}
    | {"AsyncResult", "close", "current_task", "gen_task_name", "set_current", "set_default"}
    | {"add_periodic_task", "finalize", "on_after_configure", "on_after_finalize"}
)
"""A converted app has these under Celery's names."""
KNOWN = ("builtins.", "celery.", "mock.", "taskmq.", "typing.")
"""The packages whose functions accept a converted app, or are checked by other rules."""
LISTING = tuple(f"builtins.{each}" for each in ("list", "set", "sorted", "tuple"))
SEND_TASK = (
    "send_task submits a native job, with the task's own queue and limits, if this process knows "
    "the task. Otherwise it sends a Celery message, which needs the celery package"
)
PASSED_ON = (
    "may need Celery's internals, such as backend, amqp and events, which the app would lack"
)
NEEDS_APP = "current_app needs an app that exists by now; import the app from its module"
NO_MAPPING = "a native app's tasks are no dict; use app.tasks.keys() and app.tasks[name]"
RUNS_CELERY = (
    "still needs the celery package. It runs only worker and beat, and refuses options that the "
    "taskmq command lacks"
)
WORKER = "start the worker with the command `celery -A APP worker`, which is converted"
WHY_NOT = {
    **dict.fromkeys(("WorkController", "Worker", "worker_main"), WORKER),
    "GroupResult": "keep the ids of the tasks, and read each with app.AsyncResult(id)",
    "add_defaults": "use app.conf.setdefault(name, value), or config_from_object(...)",
    "backend": "read results with app.AsyncResult(id)",
    "events": "use handlers of task_prerun, task_success and task_failure, which are converted",
    "loader": "name the modules in app.conf.imports, and call only loader.import_default_modules()",
    "pool": "use app.engine.check_connection() to check the broker, or app.control.purge()",
    "signature": "import the task, or use app.send_task(name, ...)",
    "start": WORKER,
    "steps": "move this code to handlers of worker_ready and worker_shutdown, which are converted",
}
APP = {"shop/app.py": 'from celery import Celery\n\napp = Celery("shop")\n'}


class AppAttributes(PythonRule):
    id = "TMQ118"
    title = "other uses of the app are converted or marked"
    words = ("elery", "taskmq")
    page = Page(
        why="celery.current_app is imported from taskmq.compat, and app.engine becomes the app "
        "itself. An attribute that only Celery's app has is marked. So is an app that is passed "
        "to a library. Each send_task is reported.",
        risk="current_app needs an app that exists already. app.tasks has only native tasks, not "
        "those of Celery or of libraries.",
        examples=(
            Example(
                "status.py",
                before="from celery import current_app\n\n\ndef name(): return current_app.main\n",
                after="from taskmq.compat import current_app\n\n\n"
                "def name(): return current_app.main\n",
            ),
            Example(
                "names.py",
                before="from shop.app import app\n\nprint(sorted(app.tasks))\n",
                after="from shop.app import app\n\nprint(sorted(app.tasks.names()))\n",
                others=APP,
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        if "current_app" in file.text and not own_default_app(file):  # TMQ100
            # An import of the app's own module could build a second app.
            yield from import_from_compat(file, *CURRENT_APP)
        for node in file.nodes(cst.Attribute):
            if file.is_(node.value, NATIVE_CURRENT_APP) and not file.is_deferred(node):
                is_late = file.facts.django_settings or not file.is_app(node.value)
                yield (file.report_at if is_late else file.mark_at)(node, NEEDS_APP)
            if _is_app(file, node.value):
                try:
                    yield from _attribute(file, node)
                except Unclear as problem:
                    yield file.mark_at(node, f"{node.attr.value}: {problem}")
        for call in file.nodes(cst.Call):
            for each in call.args:
                is_named = isinstance(each.value, cst.Name | cst.Attribute)
                is_known = min(file.names(call.func), default="").startswith(KNOWN)
                if is_named and not is_known and _is_app(file, each.value):
                    site = file.mark_at if is_of_library(file, call.func) else file.report_at
                    yield site(each, f"{key_of(call.func) or 'this call'} {PASSED_ON}")


def _is_app(file: PythonFile, node: cst.BaseExpression) -> bool:
    if isinstance(node, cst.Subscript):
        return key_of(node) == "celery" and key_of(node.value) == "extensions"
    if isinstance(node, cst.Attribute) and node.attr.value == "app" and file.is_task(node.value):
        return key_of(file.parent(node)) == "tasks"
    return file.is_app(node)


def _attribute(file: PythonFile, node: cst.Attribute) -> Iterator[Site]:
    name, around = node.attr.value, file.parent(node)
    following = key_of(around) if isinstance(around, cst.Attribute) else ""
    if name == "engine":
        if following != "task":  # TMQ110
            yield file.convert_at(node, "the app itself", file.swap(node, node.value))
    elif name == "send_task" and isinstance(around, cst.Call):
        yield file.report_at(node, SEND_TASK)
    elif name in ("start", "worker_main") and isinstance(around, cst.Call):
        yield file.report_at(node, f"{name} {RUNS_CELERY}")
    elif name == "Task" and isinstance(around, cst.AssignTarget):
        check_default_base(file, cst.ensure_type(file.parent(around), cst.Assign).value)
    elif name == "signature" and is_of_task(file, around):
        return  # TMQ130
    elif name == "tasks":
        yield from _registry(file, node)
    elif name in OF_CELERY_APP - KEPT and not (
        (name in OTHER_RULES and not isinstance(node.value, cst.Subscript))
        or (name == "Task" and is_annotation(file, node))
        or (name == "Task" and all(_is_inherited(file, each.node) for each in uses_of(file, node)))
        or (name == "loader" and following == "import_default_modules")
    ):
        raise Unclear(WHY_NOT.get(name, "a native app has no such attribute; replace this use"))


def _is_inherited(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether a class is used as a base, or in a call that TMQ116 passes to ``super()``."""
    use = file.parent(node) or node
    if key_of(use) == "__call__":
        return file.enclosing(node, cst.ClassDef) is not None
    is_option = isinstance(use, cst.Arg) and key_of(use.keyword) == "base"
    return is_option or isinstance(file.parent(use), cst.ClassDef)


def _registry(file: PythonFile, node: cst.Attribute) -> Iterator[Site]:
    """Convert a use of ``app.tasks``, which natively iterates over tasks, not over names."""
    use = file.parent(node) or node
    method, call = method_call(file, node) or ("", None)
    if method in ("add", "find", "names", "resolve") or _is_looked_up(use):
        return
    if isinstance(use, cst.Subscript):
        attempt = file.enclosing(use, cst.Try)
        if attempt and any(n.type and "KeyError" in file.code(n.type) for n in attempt.handlers):
            raise Unclear("an unknown name will not raise KeyError; use app.tasks.get(name)")
    elif method == "get":
        yield file.convert_at(node, "a task by name", file.swap(use, node, ".find"))
    elif method == "keys" or _is_iterated(file, use):
        message = "the names of the project's tasks, without those of Celery and of libraries"
        yield file.convert_at(node, message, file.swap(call or node, node, ".names()"))
    else:
        raise Unclear(NO_MAPPING)


def _is_iterated(file: PythonFile, use: cst.CSTNode | None) -> bool:
    call = file.parent(use) if isinstance(use, cst.Arg) else None
    is_listed = isinstance(call, cst.Call) and file.is_(call.func, *LISTING)
    return is_listed or isinstance(use, cst.For | cst.CompFor)


def _is_looked_up(around: cst.CSTNode | None) -> bool:
    """Whether this is ``name in app.tasks``."""
    return isinstance(around, cst.ComparisonTarget) and isinstance(
        around.operator, cst.In | cst.NotIn
    )


RULE = AppAttributes()
