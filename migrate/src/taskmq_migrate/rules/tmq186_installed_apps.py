"""``"celery"`` in Django's ``INSTALLED_APPS``."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.model import Example, Page, Site, Span, Target
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]


class InstalledApps(PythonRule):
    id = "TMQ186"
    title = "celery is removed from INSTALLED_APPS"
    targets = frozenset({Target.NATIVE})
    words = ('"celery"', "'celery'")
    page = Page(
        why="Django imports every installed app, so the entry fails once the package is gone.",
        risk="None. The package has no models, templates or commands.",
        examples=(
            Example(
                "settings.py",
                before='INSTALLED_APPS = [\n    "shop",\n    "celery",\n]\n',
                after='INSTALLED_APPS = [\n    "shop",\n]\n',
            ),
            Example(
                "local.py",
                before='EXTRA_APPS += ("celery", "shop")\nOWN_APPS = ["shop", "celery"]\n',
                after='EXTRA_APPS += ("shop",)\nOWN_APPS = ["shop"]\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for element in file.nodes(cst.Element):
            value, apps = element.value, file.parent(element)
            is_celery = isinstance(value, cst.SimpleString) and value.raw_value == "celery"
            if is_celery and isinstance(apps, cst.List | cst.Tuple) and _lists_apps(file, apps):
                yield _removal(file, apps, element)


def _lists_apps(file: PythonFile, apps: cst.CSTNode) -> bool:
    around = file.parent(apps)
    while isinstance(around, cst.BinaryOperation):
        around = file.parent(around)
    if isinstance(around, cst.Assign):
        return key_of(around.targets[0].target).endswith("_APPS")
    if isinstance(around, cst.AugAssign | cst.AnnAssign):
        return key_of(around.target).endswith("_APPS")
    return False


def _removal(file: PythonFile, apps: cst.List | cst.Tuple, element: cst.Element) -> Site:
    span = file.span(element.value)
    start, end = file.line_start(span.start), file.text.find("\n", span.end) + 1
    line = file.text[start : span.start] + file.text[span.end : end].partition("#")[0]
    if end and line.strip() in ("", ","):
        edit = file.replace(Span(start, end))
    else:
        others = [
            ("*" if isinstance(each, cst.StarredElement) else "") + file.code(each.value)
            for each in apps.elements
            if each is not element
        ]
        if isinstance(apps, cst.List):
            edit = file.swap(apps, f"[{', '.join(others)}]")
        else:
            text = f"({', '.join(others)}{',' if len(others) == 1 else ''})"
            edit = file.replace(file.whole(apps), text)
    return file.convert_at(element.value, "not a Django app", edit)


RULE = InstalledApps()
