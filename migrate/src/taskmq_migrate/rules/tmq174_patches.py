"""Patches of Celery's own classes get their counterparts as targets."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.index.facts import APP_CLASSES, TASK_CLASSES
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.annotations import RESULT_CLASSES
from taskmq_migrate.native.taskattributes import CELERY_METHODS
from taskmq_migrate.parsing.names import dotted, literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

from .tmq190_no_counterpart import HELPERS

PATCHERS = (".patch", ".patch.object", ".setattr")
METHODS = CELERY_METHODS | {"delay", "request", "retry"}
NAMES = (*RESULT_CLASSES, "celery.current_app", "celery.current_task")
REWRITTEN = "the last step replaces this name, so the mock would miss; check the effects instead"
REPLACED = ("chain", "chord", "crontab", "get_task_logger", "group", "signature")
"""The names of Celery that tests commonly patch in the project's own modules."""
TARGETS = ('.{}"', ".{}'", ', "{}"', ", '{}'", ".{}.apply", ".{}.delay")


class Patches(PythonRule):
    id = "TMQ174"
    title = "patches of Celery's own classes get the targets of taskmq.compat"
    words = ("elery", *(form.format(name) for name in REPLACED for form in TARGETS))
    page = Page(
        why="A patch of a task's own method stays as it is. Celery's methods of all tasks are in "
        "compat.CeleryMethods, and they take the same arguments.",
        risk="None. A patch of a name that the last step replaces is marked.",
        examples=(
            Example(
                "test_send.py",
                before='@patch("celery.app.task.Task.apply_async")\ndef test_send(sent): ...\n',
                after='@patch("taskmq.compat.CeleryMethods.apply_async")\n'
                "def test_send(sent): ...\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for patch in file.nodes(cst.Call):
            if not (written := _patched_name(file, patch)):
                continue
            owner, _, name = written.rpartition(".")
            owner, target = file.facts.canonical(owner, file.path), patch.args[0].value
            if _is_replaced(file, written):
                yield file.mark_at(patch, f"{name}: {REWRITTEN}")
            elif (new := _counterpart(owner, name)) and literal_text(target):
                yield file.convert_at(
                    patch, f"a patch of {new}", file.swap(target, f'"{new}.{name}"')
                )
            elif new and owner in TASK_CLASSES:
                text, imports = file.import_as(new, patch)
                edit = file.swap(target, text)
                yield file.convert_at(
                    patch, f"a patch of {new}", edit, imports=imports, released=(target,)
                )


def _is_replaced(file: PythonFile, written: str) -> bool:
    """Whether a target is a name that a module imports from Celery, and will not keep."""
    full = file.facts.canonical(written, file.path)
    is_kept = full.startswith((*NAMES, "celery.states")) or HELPERS.fullmatch(full)
    is_celerys = full.partition(".")[0] == "celery" and not is_kept
    return is_celerys and not _counterpart(*full.rpartition(".")[::2])


def _patched_name(file: PythonFile, call: cst.Call) -> str:
    """The dotted name that ``patch``, ``patch.object`` or ``setattr`` replaces; else empty."""
    if not call.args or not f".{dotted(call.func)}".endswith(PATCHERS):
        return ""
    first, *others = (each.value for each in call.args)
    if text := literal_text(first):
        return text
    owners, attribute = file.resolver.raw(first), literal_text(others[0]) if others else None
    return f"{min(owners)}.{attribute}" if owners and attribute else ""


def _counterpart(owner: str, name: str) -> str:
    """What has the attribute ``name`` in place of Celery's ``owner``; empty if nothing has."""
    if owner in TASK_CLASSES and name in METHODS:
        return "taskmq.compat.CeleryMethods"
    if owner in APP_CLASSES and name == "send_task":
        return "taskmq.compat.ConvertedApp"
    if f"{owner}.{name}" in NAMES:
        return "taskmq.compat"
    known = [each for each in NAMES if f"{owner}.".startswith(f"{each}.")]
    return f"taskmq.compat{owner.removeprefix(known[0].rpartition('.')[0])}" if known else ""


RULE = Patches()
