"""Mark the commands of ``app.control`` that a converted app lacks."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.flows import uses_of
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

INSPECTS = frozenset(
    {"active", "active_queues", "ping", "registered", "reserved", "scheduled", "stats"}
)
KILLS = ("KILL", "SIGKILL", "SIGTERM", "SIGUSR1", "TERM", "USR1")
INSPECT_CLASS = "celery.app.control.Inspect"
COMMANDS = frozenset({"discard_all", "inspect", "ping", "purge", "revoke"})
HINTS = {
    "add_consumer": "use app.engine.resume(queue), which applies to all workers",
    "cancel_consumer": "use app.engine.pause(queue), which applies to all workers",
    "rate_limit": 'set rate_limit= on the task, with rate_scope="worker" if it is converted',
    "shutdown": "send SIGTERM to the worker",
}
OTHER = (
    "native workers take no remote commands; use app.control.inspect() to read their state, or "
    "app.engine.pause(queue) to stop a queue"
)
APP = {"shop/app.py": 'from celery import Celery\n\napp = Celery("shop")\n'}


class Control(PythonRule):
    id = "TMQ125"
    title = "commands of app.control without a counterpart are marked"
    words = ("elery", ".control")
    page = Page(
        why="A converted app has control.revoke, purge, ping and inspect, so these calls and their "
        "mocks stay. They answer in Celery's format from the store, without waiting.",
        risk="A killed worker is listed for 30 seconds more. A revoke has no effect on a job that "
        "is submitted later. stats() has only pid, uptime, pool and total.",
        examples=(
            Example(
                "admin.py",
                after="from shop.app import app\n\n"
                f"# TODO(taskmq-migrate TMQ125): control.shutdown: {HINTS['shutdown']}\n"
                "app.control.shutdown()\n",
                others=APP,
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for node in file.nodes(cst.Attribute):
            if node.attr.value == "control" and file.is_app(node.value):
                for use in uses_of(file, node):
                    if isinstance(command := file.parent(use.node), cst.Attribute):
                        yield from _command(file, command)
        for text in file.nodes(cst.SimpleString):
            owner, _, method = text.raw_value.rpartition(".")
            if owner == INSPECT_CLASS and method in INSPECTS:
                edit = file.swap(text, text.value.replace(owner, "taskmq.compat.CeleryInspect"))
                yield file.convert_at(text, "a patch of the native class", edit)


def _command(file: PythonFile, command: cst.Attribute) -> Iterator[Site]:
    name, call = command.attr.value, file.parent(command)
    try:
        if name not in COMMANDS:
            raise Unclear(HINTS.get(name, OTHER))
        if isinstance(call, cst.Call):
            _check_call(file, name, call)
    except Unclear as problem:
        yield file.mark_at(command, f"control.{name}: {problem}")


def _check_call(file: PythonFile, name: str, call: cst.Call) -> None:
    given = Arguments.of(call).keywords
    if name == "inspect" and given.keys() - {"destination", "limit", "timeout"}:
        raise Unclear("pass only destination= and timeout=")
    signal = literal_text(given.get("signal")) or key_of(given.get("signal"))
    if signal.isupper() and signal not in KILLS:
        raise Unclear(
            "a job gets only SIGTERM, SIGKILL or SIGUSR1; remove signal=. If the task must "
            "clean up, let it check a flag in your database or cache instead"
        )
    for use in uses_of(file, call) if name == "inspect" else ():
        method = file.parent(use.node)
        if isinstance(method, cst.Attribute) and method.attr.value not in INSPECTS:
            raise Unclear(f"call only these methods: {', '.join(sorted(INSPECTS))}")


RULE = Control()
