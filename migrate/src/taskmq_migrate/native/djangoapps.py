"""The parts of django-celery-beat and django-celery-results that taskmq's Django apps replace."""

from __future__ import annotations

import re

import libcst as cst

from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile

__all__ = ["APPS", "DATABASE_SCHEDULERS", "is_installed_app", "is_label", "native_name"]

APPS = {
    "django_celery_beat": "taskmq.integrations.django.beat",
    "django_celery_results": "taskmq.integrations.django.results",
}
DATABASE_SCHEDULERS = (
    "django",
    "django_celery_beat.schedulers:DatabaseScheduler",
    "django_celery_beat.schedulers.DatabaseScheduler",
)
MEMBERS = {
    "django_celery_beat": {
        "admin": {"PeriodicTaskAdmin"},
        "models": {"DAYS", "HOURS", "MINUTES", "SECONDS", "MICROSECONDS", "PERIOD_CHOICES"}
        | {f"{kind}Schedule" for kind in ("Clocked", "Crontab", "Interval", "Solar")}
        | {"PeriodicTask", "PeriodicTasks"},
    },
    "django_celery_results": {
        "admin": {"TaskResultAdmin"},
        "models": {"TaskResult"},
    },
}
LABEL = re.compile(
    rf"(?i)(?:{'|'.join(APPS)})(?:\.(?:(?:add|change|delete|view)_)?"
    r"(?:\w+schedule|periodictasks?|(?:task|group)result|chordcounter))?"
)


def native_name(name: str) -> str | None:
    """The new dotted name of a module or member of either package, if it has one."""
    package, *rest = name.split(".")
    members = MEMBERS.get(package, {}).get(rest[0]) if rest else None
    if members is None or (len(rest) > 1 and rest[1] not in members):
        return None
    return ".".join((APPS[package], *rest))


def is_label(text: str) -> bool:
    """Whether a string names either app, its model or its permission by the label, which stays."""
    return LABEL.fullmatch(text) is not None


def is_installed_app(file: PythonFile, node: cst.SimpleString) -> bool:
    """Whether a string is an entry of a list of apps, and not the app's label."""
    parent = file.parent(node)
    call = file.parent(parent) if isinstance(parent, cst.Arg) else None
    if isinstance(call, cst.Call):
        return bool(
            re.search(r"(?i)apps\.(?:append|insert|remove|is_installed)$", dotted(call.func))
        )
    if not isinstance(parent, cst.Element | cst.Comparison):
        return False
    statement = file.span(file.statement(node))
    if isinstance(parent, cst.Comparison):
        return "INSTALLED_APPS" in file.code(parent)
    before = file.text[statement.start : file.span(node).start]
    function = file.enclosing(node, cst.FunctionDef)
    if function is not None and function.name.value == "INSTALLED_APPS":
        return True
    names = {each.lower() for each in re.findall(r"(?i)\b\w*apps\b", before)}
    return bool(names) and not any(re.search("exclude|hide|ignore|label", each) for each in names)
