"""Convert ``app.conf.beat_schedule`` to native schedules."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Edit, Example, NewImport, Page, Site, Target
from taskmq_migrate.native.entries import Schedules, changed_later, entries_of
from taskmq_migrate.native.schedules import CRONTAB, computed_crontab
from taskmq_migrate.native.signatures import references_to
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule
from taskmq_migrate.settingfacts import CONF, key_of, named_values, owner_of

__all__ = ["RULE"]

NAMES = frozenset({"beat_schedule", "CELERYBEAT_SCHEDULE", "CELERY_BEAT_SCHEDULE"})
AT_RUN_TIME = "taskmq.compat.celery_schedules"
USED = "the beat schedule becomes a list of schedules; define all entries in one dict literal"


class BeatSchedule(PythonRule):
    id = "TMQ160"
    title = "beat_schedule becomes app.schedule(...)"
    targets = frozenset({Target.NATIVE})
    words = ("eat_schedule", "BEAT_SCHEDULE", "config_from_object", "crontab")
    page = Page(
        why="A native schedule is a task name with a cron expression or an interval. Entries in "
        "a settings module become a list, which the app reads (TMQ100). A crontab keeps the "
        "app's time zone, and both of its day fields must match, as in Celery.",
        risk="Intervals are aligned to fixed times, not to when beat started. After missed runs, "
        "the task runs once to catch up (see misfire=). Computed entries are converted at "
        "run time by celery_schedules, which refuses priorities, routing keys and relative "
        "intervals. Entries that another module changes are marked.",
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
                '    cron("shop.report", "0 7 * * mon-fri", tz=app.config.timezone, '
                'name="report", args=("daily",)),\n'
                '    every("shop.sweep", seconds=30.0, name="sweep"),\n'
                ")\n",
            ),
            Example(
                "shop/settings.py",
                before="CELERY_BEAT_SCHEDULE = {\n"
                '    "sweep": {"task": "shop.sweep", "schedule": 30.0},\n}\n',
                after="from taskmq.schedule import every\n\nCELERY_BEAT_SCHEDULE = [\n"
                '    every("shop.sweep", seconds=30.0, name="sweep"),\n]\n',
                others={
                    "shop/celery.py": "from celery import Celery\n\n"
                    'app = Celery("shop")\n'
                    'app.config_from_object("django.conf:settings", namespace="CELERY")\n'
                },
            ),
            Example(
                "late.py",
                before="from celery import Celery\n\n"
                'app = Celery("shop")\napp.conf.beat_schedule = entries()\n',
                after="from celery import Celery\nfrom taskmq.compat import celery_schedules\n\n"
                'app = Celery("shop")\n'
                "app.schedule(*celery_schedules(entries()), default_tz=app.config.timezone)\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        found = [(node, value) for node, name, value in named_values(file) if name in NAMES]
        is_wrapped = any(_is_wrapped(file, value) for _, value in found)
        if is_wrapped or all(isinstance(value, cst.List) for _, value in found):
            yield from _crontabs(file)
        if is_wrapped:
            return
        on_app = [node for node, _ in found if owner_of(file, node, "") == CONF]
        for node, value in found:
            try:
                if node in on_app:
                    yield from _on_app(file, node, value, len(on_app))
                elif not isinstance(value, cst.List):
                    yield _in_settings(file, node, value)
            except Unclear as problem:
                yield file.mark_at(node, str(problem))
        defined = {node for node, _ in found}
        if all(isinstance(value, cst.List) for _, value in found):
            for node in file.references() if "_SCHEDULE" in file.text.upper() else ():
                if node not in defined and _is_used_as_dict(file, node):
                    yield file.mark_at(node, USED)


def _is_wrapped(file: PythonFile, value: cst.BaseExpression) -> bool:
    return isinstance(value, cst.Call) and file.is_(value.func, AT_RUN_TIME)


def _crontabs(file: PythonFile) -> Iterator[Site]:
    """Convert the crontabs of the entries that stay dicts."""
    for node, name, value in named_values(file) if "crontab" in file.text else ():
        if name == "schedule" and isinstance(value, cst.Call) and file.is_(value.func, *CRONTAB):
            try:
                rule = computed_crontab(file, value)
            except Unclear as problem:
                yield file.mark_at(node, str(problem))
                continue
            edit = file.replace(file.span(value), *rule.when)
            yield file.convert_at(
                value, "a cron expression", edit, imports=rule.imports, released=rule.released
            )


def _at_run_time(file: PythonFile, holder: cst.CSTNode, value: cst.BaseExpression) -> Site:
    """Keep the code that builds the entries, and convert its result."""
    function, imports = _converter(file, value)
    uses = references_to(file, holder) if isinstance(holder, cst.Name) else []
    if len(uses) < 2:
        edit = file.replace(file.whole(value), f"{function}(", file.whole(value), ")")
        return file.convert_at(holder, "a list of schedules", edit, imports=imports)
    at_top = file.parent(file.statement(holder)) is file.module
    if not at_top or any(file.enclosing(each, cst.FunctionDef) for each in uses):
        raise Unclear(USED)
    last = max(file.span(each).end for each in uses)
    end = next(span.end for each in file.module.body if (span := file.span(each)).end >= last)
    end = next((each for each in file.line_starts if each > end), len(file.text))
    gap = file.newline * (1 if file.text[:end].endswith(("\n", "\r")) else 2)
    name = file.code(holder)
    edit = file.insert(end, f"{gap}{name} = {function}({name}){file.newline}")
    return file.convert_at(holder, "a list of schedules", edit, imports=imports)


def _converter(file: PythonFile, value: cst.BaseExpression) -> tuple[str, tuple[NewImport, ...]]:
    """The name of ``celery_schedules`` here, if the value will still be a dict."""
    if any(name in file.code(value) for name in NAMES if name.isupper()):
        raise Unclear(USED)
    return file.import_as(AT_RUN_TIME, value)


def _is_used_as_dict(file: PythonFile, node: cst.Name | cst.Attribute) -> bool:
    is_method = isinstance(node, cst.Attribute) and key_of(node.value) in NAMES
    named = node.value if isinstance(node, cst.Attribute) and is_method else node
    if key_of(named) not in NAMES or (
        isinstance(named, cst.Attribute) and key_of(named.value) == "conf"  # TMQ101
    ):
        return False
    around = file.parent(node)
    return not isinstance(around, cst.Arg) or (around.keyword is not node and around.star != "*")


def _on_app(
    file: PythonFile, target: cst.CSTNode, value: cst.BaseExpression, count: int
) -> Iterator[Site]:
    if not isinstance(target, cst.Attribute | cst.Subscript):
        return  # an argument, which TMQ100 converts
    conf, assign = target.value, file.enclosing(target, cst.Assign)
    if not isinstance(conf, cst.Attribute) or assign is None or len(assign.targets) > 1:
        raise Unclear("assign the beat schedule to app.conf.beat_schedule alone")
    if count > 1:
        raise Unclear("the beat schedule is assigned more than once; keep one assignment")
    app = file.code(conf.value)
    if entries_of(value) is None:
        function, imports = _converter(file, value)
        ending = f"), default_tz={app}.config.timezone)"
        edit = file.swap(assign, f"{app}.schedule(*{function}(", value, ending)
        yield file.convert_at(assign, "the app's schedules", edit, imports=imports)
        return
    made = Schedules.of(file, value, f"{app}.config.timezone")
    yield file.convert_at(
        assign,
        "the app's schedules",
        file.swap(assign, f"{app}.schedule({made.lines(_newline(file, assign))})"),
        imports=tuple(made.imports),
        released=tuple(made.released),
    )


def _in_settings(file: PythonFile, holder: cst.CSTNode, value: cst.BaseExpression) -> Site:
    entries = entries_of(value)
    changes: list[Edit] | None = []
    if entries is not None and isinstance(holder, cst.Name):
        changes = changed_later(file, holder, entries)
    if entries is None or changes is None:
        return _at_run_time(file, holder, value)
    made = Schedules.of(file, value, "", entries)
    return file.convert_at(
        holder,
        "a list of schedules",
        file.swap(value, f"[{made.lines(_newline(file, holder))}]"),
        *changes,
        imports=tuple(made.imports),
        released=tuple(made.released),
    )


def _newline(file: PythonFile, node: cst.CSTNode) -> str:
    """A line break with the indentation of the node's line."""
    start = file.span(node).start
    line = file.text[file.line_start(start) : start]
    return file.newline + line[: len(line) - len(line.lstrip())]


RULE = BeatSchedule()
