"""Sentry's ``CeleryIntegration`` becomes taskmq's integration."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, Parts, is_literal
from taskmq_migrate.model import Edit, Example, Page, Site, Target
from taskmq_migrate.parsing.names import root_name
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]

OLD = "sentry_sdk.integrations.celery.CeleryIntegration"
MODULE, NEW = "taskmq.integrations.sentry", "TaskmqIntegration"
OPTIONS = ("propagate_traces", "monitor_beat_tasks", "exclude_beat_tasks")
CRONS = (
    "monitor_beat_tasks: taskmq sends no cron check-ins; put @sentry_sdk.monitor(monitor_slug="
    "SCHEDULE_NAME) below each scheduled task's decorator, then remove this option"
)


class Sentry(PythonRule):
    id = "TMQ182"
    title = "Sentry's CeleryIntegration becomes TaskmqIntegration"
    targets = frozenset({Target.NATIVE})
    words = ("CeleryIntegration",)
    strict_words = True
    page = Page(
        why="A native app reports failed jobs and traces after any sentry_sdk.init(). Code that "
        "names the integration, to pass an option or to disable it, gets the native one.",
        risk="Sentry's tags and its sampling context have other names: taskmq.job_id for "
        "celery_task_id, and taskmq_job for celery_job. monitor_beat_tasks is marked.",
        examples=(
            Example(
                "settings.py",
                before="import sentry_sdk\n"
                "from sentry_sdk.integrations.celery import CeleryIntegration\n\n"
                "sentry_sdk.init(integrations=[CeleryIntegration(propagate_traces=False)])\n",
                after=f"import sentry_sdk\nfrom {MODULE} import {NEW}\n\n"
                f"sentry_sdk.init(integrations=[{NEW}(propagate_traces=False)])\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        references = [each for each in file.references() if file.is_(each, OLD)]
        problems = [*_problems(file, references)]
        yield from problems
        if problems:
            return
        local: dict[cst.ImportFrom, list[cst.Name | cst.Attribute]] = {}
        for node in references:
            statement = _import_of(file, node)
            if statement is not None and isinstance(
                file.parent(file.statement(statement)), cst.Module
            ):
                name, imports = file.import_as(f"{MODULE}.{NEW}", node)
                edit = _renamed(file, node, name)
                yield file.convert_at(node, NEW, edit, imports=imports, released=(node,))
            elif isinstance(statement, cst.ImportFrom) and _imports_only_the_class(statement):
                local.setdefault(statement, []).append(node)
        # Where the import is conditional, Sentry may not be installed: the new one stays there.
        for statement, nodes in local.items():
            edits = [_renamed(file, each, NEW) for each in nodes]
            yield file.convert_at(
                statement, NEW, file.swap(statement, f"from {MODULE} import {NEW}"), *edits
            )


def _problems(file: PythonFile, references: list[cst.Name | cst.Attribute]) -> Iterator[Site]:
    for node in references:
        try:
            _renamed(file, node, NEW)
        except Unclear as problem:
            yield file.mark_at(node, str(problem))


def _import_of(file: PythonFile, node: cst.CSTNode) -> cst.CSTNode | None:
    root = root_name(node)
    bindings = file.resolver.assignments(root) if root is not None else []
    found = (each.node for each in bindings if isinstance(each.node, cst.Import | cst.ImportFrom))
    return next(found, None) if isinstance(node, cst.Attribute) or len(bindings) == 1 else None


def _imports_only_the_class(statement: cst.ImportFrom) -> bool:
    names = statement.names
    if isinstance(names, cst.ImportStar):
        return False
    return [each.evaluated_name for each in names] == ["CeleryIntegration"]


def _renamed(file: PythonFile, node: cst.BaseExpression, name: str) -> Edit:
    """The edit for one use of the class. Raises `Unclear`."""
    call = file.parent(node)
    if isinstance(call, cst.Arg) and isinstance(file.parent(call), cst.ClassDef):
        raise Unclear(f"a subclass of CeleryIntegration: use {MODULE}.{NEW}")
    if not isinstance(call, cst.Call) or call.func is not node:
        return file.swap(node, name)
    given = Arguments.of(call).named(*OPTIONS)
    if given is None or not given.keys() <= set(OPTIONS):
        raise Unclear(f"these options are not understood; {NEW} takes propagate_traces")
    if "monitor_beat_tasks" in given and not is_literal(given["monitor_beat_tasks"], "False"):
        raise Unclear(CRONS)
    if given.keys() <= {"propagate_traces"}:
        return file.swap(node, name)
    kept = given.get("propagate_traces")
    option: Parts = () if kept is None else ("propagate_traces=", file.whole(kept))
    return file.replace(file.span(call), f"{name}(", *option, ")")


RULE = Sentry()
