"""``@task_failure.connect``: handlers of task signals are called by middleware."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, Parts
from taskmq_migrate.index.facts import APP_CLASSES
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.handlers import SIGNALS, check_argument, handler_of
from taskmq_migrate.native.replacements import compat_at
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

NAMES = {f"celery.signals.{name}": name for name in SIGNALS}
BY_HAND = (
    "change the handler, or pass a taskmq.Middleware to app.engine.add_middleware(), which sees "
    "only converted tasks"
)
APP = 'from celery import Celery\n\napp = Celery("shop")\n'


class TaskSignals(PythonRule):
    id = "TMQ181"
    title = "handlers of task signals become middleware"
    words = ("elery", "taskmq")
    page = Page(
        why="compat.on_signal adds one Middleware to the app. It calls the handlers of "
        "task_prerun, task_postrun, task_success, task_failure, task_retry, before_task_publish "
        "and after_task_publish in Celery's order, with Celery's argument names. In a file "
        "without the app, None stands for every converted app.",
        risk="A handler that uses an argument without a native value (body, exchange) is "
        "marked. The publish signals of a workflow's steps are all sent when it is submitted.",
        examples=(
            Example(
                "shop/alerts.py",
                before="from celery.signals import task_failure\nfrom shop.app import app\n\n\n"
                "@task_failure.connect\ndef alert(sender, exception, **kwargs):\n"
                "    print(sender.name, exception)\n",
                after="from taskmq import compat\nfrom shop.app import app\n\n\n"
                '@compat.on_signal(app, "task_failure")\ndef alert(sender, exception, **kwargs):\n'
                "    print(sender.name, exception)\n",
                others={"shop/app.py": APP},
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        methods = [node for node in file.nodes(cst.Attribute) if file.is_(node.value, *NAMES)]
        others = {file.names(node.value) for node in methods if node.attr.value != "connect"}
        for node in methods:
            if file.names(node.value) not in others:  # TMQ190 marks disconnect() and send()
                try:
                    yield self._site(file, node)
                except Unclear as problem:
                    yield file.mark_at(node, f"{problem}; {BY_HAND}")

    def _site(self, file: PythonFile, connect: cst.Attribute) -> Site:
        signal = NAMES[min(file.names(connect.value) & NAMES.keys())]
        parent = file.parent(connect)
        whole: cst.BaseExpression = parent if isinstance(parent, cst.Call) else connect
        given = Arguments.of(parent) if isinstance(parent, cst.Call) else Arguments((), {}, False)
        options = given.named("receiver", "sender", "weak", "dispatch_uid")
        if options is None or not options.keys() <= {"receiver", "sender", "weak", "dispatch_uid"}:
            raise Unclear("the arguments of connect() are not understood")
        for name, uses in handler_of(file, whole, options.get("receiver")):
            check_argument(file, signal, name, uses)
        compat, imports = compat_at(file, whole)
        sender: Parts = (", sender=", file.whole(options["sender"])) if "sender" in options else ()
        called: Parts = ("(", file.whole(options["receiver"]), ")") if "receiver" in options else ()
        start = f'{compat}.on_signal({_app(file, whole)}, "{signal}"'
        return file.convert_at(
            connect,
            f"{signal} is sent by middleware",
            file.replace(file.span(whole), start, *sender, ")", *called),
            imports=imports,
            released=(connect.value,),
        )


def _app(file: PythonFile, at: cst.CSTNode) -> str:
    """The app that the file has by then. ``None`` stands for every app of the process."""
    scope, facts = file.resolver.scope(at) or file.global_scope, file.facts
    for each in file.global_scope.assignments:
        line = file.statement(each.node or at)
        is_bound = file.parent(line) is file.module and file.span(line).end <= file.span(at).start
        origins = dict(facts.origins(file.resolver.full_name(each, each.name), file.path))
        is_app = not origins.keys().isdisjoint({*APP_CLASSES, "taskmq.App"})
        if is_app and is_bound and scope[each.name] == [each]:
            return each.name
    return "None"


RULE = TaskSignals()
