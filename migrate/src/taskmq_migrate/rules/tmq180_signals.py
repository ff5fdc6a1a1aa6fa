"""Handlers of logging and lifecycle signals connect to ``taskmq.compat.worker_signals``."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.model import Example, NewImport, Page, Site
from taskmq_migrate.native.flows import method_call
from taskmq_migrate.native.handlers import handler_of
from taskmq_migrate.native.replacements import compat_at
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

MODULE = "taskmq.compat.worker_signals"
LOGGING = ("setup_logging", "after_setup_logger", "after_setup_task_logger")
"""Their handlers get all of Celery's arguments."""
LIFECYCLE = {
    "beat_embedded_init": (),
    "beat_init": (),
    "celeryd_after_setup": (),
    "celeryd_init": (),
    "worker_before_create_process": (),
    "worker_init": (),
    "worker_process_init": (),
    "worker_process_shutdown": ("pid", "exitcode"),
    "worker_ready": (),
    "worker_shutdown": (),
    "worker_shutting_down": ("how", "exitcode"),
}
"""The other signals, with the arguments that have a native value."""
NAMES = {f"celery.signals.{name}": name for name in (*LOGGING, "import_modules", *LIFECYCLE)}
BY_HAND = "change the handler, or pass a taskmq.hooks.WorkerHook to app.engine.add_hook()"
OPTIONS = frozenset({"receiver", "dispatch_uid", "weak"})


class Signals(PythonRule):
    id = "TMQ180"
    title = "handlers of logging and lifecycle signals connect to taskmq"
    words = ("elery",)
    page = Page(
        why=f"{MODULE} has the signals {', '.join(NAMES.values())}. Workers, their child "
        "processes and taskmq beat send them. The module that connects a handler needs no app.",
        risk="A handler is marked if it is connected for one sender, or if it uses an argument "
        "that is one of Celery's objects (sender, instance, conf). celeryd_init and worker_init "
        "are sent after logging is set up, not before.",
        examples=(
            Example(
                "shop/logs.py",
                before="from celery.signals import setup_logging\n\n\n"
                "@setup_logging.connect\ndef configure(**kwargs):\n    dictConfig(LOGGING)\n",
                after="from taskmq.compat import worker_signals\n\n\n"
                "@worker_signals.setup_logging.connect\n"
                "def configure(**kwargs):\n    dictConfig(LOGGING)\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        uses = [node for node in file.nodes(cst.Attribute) if file.is_(node.value, *NAMES)]
        # TMQ190 marks a signal that the project sends or inspects itself.
        kept = {_signal(file, each) for each in uses if not each.attr.value.endswith("connect")}
        for node in uses:
            if _signal(file, node) not in kept:
                try:
                    yield _site(file, node)
                except Unclear as problem:
                    yield file.mark_at(node, f"{problem}; {BY_HAND}")
        for reference in file.references():
            if file.is_(reference, "celery.app.log.TaskFormatter"):
                compat, imports = compat_at(file, reference)
                edit = file.swap(reference, f"{compat}.TaskFormatter")
                yield file.convert_at(
                    reference, "TaskFormatter", edit, imports=imports, released=(reference,)
                )


def _signal(file: PythonFile, method: cst.Attribute) -> str:
    return NAMES[min(file.names(method.value) & NAMES.keys())]


def _site(file: PythonFile, method: cst.Attribute) -> Site:
    signal = _signal(file, method)
    _, call = method_call(file, method.value) or ("", None)
    options = Arguments.of(call).named("receiver") if call is not None else {}
    if options is None or not options.keys() <= OPTIONS:
        raise Unclear("only weak= and dispatch_uid= can be passed with it")
    if signal in LIFECYCLE and method.attr.value == "connect":
        arguments = handler_of(file, call or method, options.get("receiver"))
        if lost := [name for name, _ in arguments if name not in LIFECYCLE[signal]]:
            raise Unclear(f"{lost[0]} has no native counterpart")
    module, imports = file.import_as(MODULE, method)
    return file.convert_at(
        method,
        f"{signal} is sent by taskmq",
        file.swap(method.value, f"{module}.{signal}"),
        imports=(NewImport(MODULE),) if "." in module else imports,  # its package does not load it
        released=(method.value,),
    )


RULE = Signals()
