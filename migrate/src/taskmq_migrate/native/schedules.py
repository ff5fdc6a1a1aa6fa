"""Translate Celery's schedules to native ones: ``crontab(…)``, ``schedule(…)`` and seconds."""

from __future__ import annotations

import re
from dataclasses import dataclass

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, Part, number
from taskmq_migrate.model import NewImport, Span
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

__all__ = ["CRONTAB", "SCHEDULE", "Rule", "rule_of"]

CRONTAB = ("celery.schedules.crontab",)
SCHEDULE = ("celery.schedules.schedule",)
FIELDS = ("minute", "hour", "day_of_month", "month_of_year", "day_of_week")
# Celery's parameters in their order, which is not that of the fields of a cron line.
PARAMETERS = ("minute", "hour", "day_of_week", "day_of_month", "month_of_year")
RANGES: dict[str, tuple[int, int, list[str]]] = {
    "minute": (0, 59, []),
    "hour": (0, 23, []),
    "day_of_month": (1, 31, []),
    "month_of_year": (1, 12, re.findall("...", "janfebmaraprmayjunjulaugsepoctnovdec")),
    "day_of_week": (0, 6, re.findall("...", "sunmontuewedthufrisat")),
}
TIMEDELTA = {"days": 86_400, "hours": 3_600, "minutes": 60, "seconds": 1, "weeks": 604_800}


@dataclass(frozen=True)
class Rule:
    """A function of ``taskmq.schedule`` and its timing argument."""

    function: str
    when: tuple[Part, ...]
    released: tuple[cst.CSTNode, ...] = ()
    imports: tuple[NewImport, ...] = ()

    def arguments(self, file: PythonFile) -> str:
        """The timing argument as code."""
        return "".join(each if isinstance(each, str) else file.source(each) for each in self.when)

    def options(self) -> list[str]:
        """The further arguments that make the schedule behave as in Celery."""
        return ["from_last_run=True"] if self.function == "every" else []


def rule_of(file: PythonFile, node: cst.BaseExpression) -> Rule:
    """Translate the ``schedule`` value of a beat entry. Raises `Unclear`."""
    if _is_number(file, node):
        return Rule("every", ("seconds=", file.whole(node)))
    if not isinstance(node, cst.Call):
        raise Unclear("write the schedule as a number, a timedelta(...) or a crontab(...)")
    if file.is_(node.func, *CRONTAB):
        line = _cron_line(node)
        return (
            _computed_crontab(file, node) if line is None else Rule("cron", (line,), (node.func,))
        )
    if file.is_(node.func, "datetime.timedelta"):
        seconds = _seconds(node)
        if seconds is None:
            return Rule("every", ("seconds=", file.span(node), ".total_seconds()"))
        return Rule("every", (f"seconds={seconds}",), (node.func,))
    if file.is_(node.func, *SCHEDULE):
        given = Arguments.of(node).named("run_every", "relative")
        if given is not None and given.keys() == {"run_every"}:
            inner = rule_of(file, given["run_every"])
            return Rule(inner.function, inner.when, (node.func, *inner.released), inner.imports)
    raise Unclear("taskmq has cron and interval schedules; use one of them")


def _computed_crontab(file: PythonFile, call: cst.Call) -> Rule:
    """The same arguments, given to the function that builds a cron line at run time."""
    if len(call.args) > len(PARAMETERS) or any(
        each.keyword is not None and each.keyword.value not in PARAMETERS for each in call.args
    ):
        raise Unclear("give the crontab only its five fields")
    function, imports = file.import_as("taskmq.compat.celery_crontab", call)
    arguments = Span(file.span(call.func).end, file.span(call).end)
    return Rule("cron", (function, arguments), (call.func,), imports)


def _cron_line(call: cst.Call) -> str | None:
    """None unless every field is a literal."""
    given = Arguments.of(call).named(*PARAMETERS)
    if given is None or not given.keys() <= set(PARAMETERS):
        return None
    fields = [_field(each, given.get(each)) for each in FIELDS]
    if not all(fields):
        return None
    if "*" not in (fields[2], fields[4]):  # Both day fields must match.
        fields[4] = f"+{fields[4]}"
    return f'"{" ".join(fields)}"'


def _field(name: str, node: cst.BaseExpression | None) -> str:
    """Empty if the field is computed."""
    if node is None:
        return "*"
    value = number(node)
    if value is not None:
        return str(int(value))
    text = literal_text(node)
    if text is not None:
        return ",".join(_part(name, each) for each in "".join(text.lower().split()).split(","))
    if isinstance(node, cst.List | cst.Tuple | cst.Set):
        members = [_field(name, each.value) for each in node.elements]
        if all(members) and "*" not in members:
            return ",".join(members)
    return ""


def _part(field: str, text: str) -> str:
    """One item of a field. Celery also takes long names, and ranges that wrap around."""
    first, last, names = RANGES[field]
    text = re.sub(r"[a-z]+", lambda word: word[0][:3], text)
    found = re.fullmatch(r"(\*|\w+)(?:-(\w+))?(?:/(\d+))?", text)
    ends = [each for each in found.group(1, 2) if each not in (None, "*")] if found else []
    if found is None or not all(each.isdigit() or each in names for each in ends):
        raise Unclear(f"the crontab's {field} {text!r} is not valid")
    numbers = [int(each) if each.isdigit() else names.index(each) + first for each in ends]
    start, end = (numbers[0], numbers[-1]) if numbers else (first, last)
    step = int(found[3] or 1)
    if start <= end and step <= last:
        return text
    values = [*range(start, last + 1), *range(first, end + 1)] if start > end else [start]
    return ",".join(str(each) for each in values[::step])


def _seconds(call: cst.Call) -> str | None:
    """The length of a ``timedelta`` that is written out; None for others."""
    given = Arguments.of(call).named("days", "seconds")
    if given is None or not given.keys() <= TIMEDELTA.keys():
        return None
    total = 0.0
    for name, value in given.items():
        amount = number(value)
        if amount is None:
            return None
        total += amount * TIMEDELTA[name]
    return str(int(total)) if total.is_integer() else str(total)


def _is_number(file: PythonFile, node: cst.CSTNode | None) -> bool:
    """Whether an expression is certainly a number: a literal, arithmetic or a constant."""
    if isinstance(node, cst.BinaryOperation):
        return _is_number(file, node.left) and _is_number(file, node.right)
    if isinstance(node, cst.Name):
        value, _ = file.bound_to(node)
        return value is not None and not isinstance(value, cst.Name) and _is_number(file, value)
    return number(node) is not None
