"""Convert ``app.conf.beat_schedule`` to native schedules."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of, named_values
from taskmq_migrate.edits.arguments import dict_items, is_literal
from taskmq_migrate.model import Example, Page, Site, Target
from taskmq_migrate.native.entries import Schedules
from taskmq_migrate.native.schedules import CRONTAB, SCHEDULE, rule_of
from taskmq_migrate.native.settingvalues import all_values
from taskmq_migrate.native.signatures import references_to
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]

NAMES = frozenset({"beat_schedule", "CELERYBEAT_SCHEDULE", "CELERY_BEAT_SCHEDULE"})
RULES = (*CRONTAB, *SCHEDULE)
OPTIONS = frozenset(
    {"expire_seconds", "expires", "headers", "priority", "queue", "soft_time_limit", "time_limit"}
)


class BeatSchedule(PythonRule):
    id = "TMQ160"
    title = "beat_schedule becomes app.schedule(...)"
    targets = frozenset({Target.NATIVE})
    words = ("eat_schedule", "BEAT_SCHEDULE", "config_from_object", "crontab")
    page = Page(
        why="A native schedule is a task name with a cron expression or an interval. A literal "
        "dict on the app becomes a call of app.schedule. Any other beat schedule stays a dict, so "
        "that other files can still change it: its crontabs become cron expressions, and the app "
        "converts it at run time. A crontab keeps the app's time zone, and both of its day fields "
        "must match, as in Celery. A task that the app does not define is sent as a Celery "
        "message.",
        risk="The scheduler continues from the last runs in Celery's schedule file, so stop "
        "Celery's beat before you start it. Routing keys and relative intervals are marked.",
        examples=(
            Example(
                "app.py",
                before="from celery import Celery\nfrom celery.schedules import crontab\n\n"
                'app = Celery("shop")\n'
                "app.conf.beat_schedule = {\n"
                '    "report": {\n'
                '        "task": "shop.report",\n'
                '        "schedule": crontab(minute=0, hour=7, day_of_week="mon-fri"),\n'
                '        "args": ("daily",),\n'
                "    },\n"
                '    "sweep": {"task": "shop.sweep", "schedule": 30.0},\n'
                "}\n",
                after="from celery import Celery\nfrom taskmq.schedule import cron, every\n\n"
                'app = Celery("shop")\n'
                "app.schedule(\n"
                '    cron("shop.report", "0 7 * * mon-fri", name="report", args=("daily",)),\n'
                '    every("shop.sweep", seconds=30.0, from_last_run=True, name="sweep"),\n'
                ")\n",
            ),
            Example(
                "shop/settings.py",
                before="from celery.schedules import crontab\nCELERY_BEAT_SCHEDULE = {\n"
                '    "sweep": {"task": "shop.sweep", "schedule": crontab(minute=30)},\n}\n',
                after="CELERY_BEAT_SCHEDULE = {\n"
                '    "sweep": {"task": "shop.sweep", "schedule": "30 * * * *"},\n}\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        assigned = [
            (node, value)
            for node, name, value in named_values(file)
            if name in NAMES and isinstance(node, cst.Attribute) and file.is_conf(node.value)
        ]
        moved = _on_app(file, *assigned[0]) if len(assigned) == 1 else None
        if moved is not None:
            yield moved
            return  # Other entries in this file are converted when the rule is applied again.
        for call in file.nodes(cst.Call):
            if file.is_(call.func, *RULES) and _is_timing(file, call):
                yield _timing(file, call)
        for entry in (*file.nodes(cst.Dict), *file.nodes(cst.Call)):
            fields = dict_items(entry) or {}
            if {"task", "schedule"} <= fields.keys() and (problem := _entry_problem(fields)):
                yield file.mark_at(entry, problem)


def _on_app(file: PythonFile, target: cst.Attribute, value: cst.BaseExpression) -> Site | None:
    """``app.schedule(...)`` in place of the only beat schedule, if it is all written out."""
    assign, names = file.enclosing(target, cst.Assign), all_values(file.facts, "beat_schedule")
    is_read = any(
        key_of(each) in NAMES and each is not target for each in file.nodes(cst.Attribute)
    )
    if assign is None or len(assign.targets) > 1 or len(names) > 1 or is_read:
        return None
    if file.parent(file.statement(assign)) is not file.module:  # A factory may run several times.
        return None
    try:
        made = Schedules.of(file, value)
    except Unclear:
        return None
    app = file.code(cst.ensure_type(target.value, cst.Attribute).value)
    return file.convert_at(
        assign,
        "the app's schedules",
        file.swap(assign, f"{app}.schedule({made.lines(file.newline)})"),
        imports=tuple(made.imports),
        released=tuple(made.released),
    )


def _is_timing(file: PythonFile, node: cst.CSTNode) -> bool:
    """Whether a value is only used as the ``schedule`` of beat entries."""
    holder = file.parent(node)
    if isinstance(holder, cst.IfExp) and holder.test is not node:
        return _is_timing(file, holder)
    if isinstance(holder, cst.DictElement):
        return literal_text(holder.key) == "schedule"
    if isinstance(holder, cst.Arg):
        call = file.parent(holder)
        is_dict = isinstance(call, cst.Call) and file.is_(call.func, "builtins.dict")
        return is_dict and key_of(holder.keyword) == "schedule"
    if not isinstance(holder, cst.Assign):
        return False
    target = holder.targets[0].target
    if not isinstance(target, cst.Name):
        return isinstance(target, cst.Subscript) and key_of(target) == "schedule"
    uses = references_to(file, target) if not isinstance(node, cst.Name) else []
    reads = [each for each in uses if not isinstance(file.parent(each), cst.AssignTarget)]
    return bool(reads) and all(_is_timing(file, each) for each in reads)


def _timing(file: PythonFile, value: cst.Call) -> Site:
    """Convert the ``schedule`` of an entry that stays a dict."""
    try:
        rule = rule_of(file, value)
    except Unclear as problem:
        return file.mark_at(value, str(problem))
    first, *rest = rule.when
    when = (first.removeprefix("seconds=") if isinstance(first, str) else first, *rest)
    edit = file.replace(file.span(value), *when)
    return file.convert_at(
        value, "a native timing", edit, imports=rule.imports, released=rule.released
    )


def _entry_problem(fields: dict[str, cst.BaseExpression]) -> str:
    if "relative" in fields and not is_literal(fields["relative"], "False"):
        return "taskmq has no relative intervals; use a crontab"
    options = (dict_items(fields.get("options")) or {}).keys()
    ignored = {"exchange", "routing_key"} if "queue" in options else set()
    if unknown := options - OPTIONS - ignored:
        return f"the option {min(unknown)} cannot be converted; use taskmq.schedule.cron or every"
    return ""


RULE = BeatSchedule()
