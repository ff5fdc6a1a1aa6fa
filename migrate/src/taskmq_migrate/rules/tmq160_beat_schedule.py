"""Convert the times of beat entries. The converted app reads the entries themselves."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import dict_items, is_literal
from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.native.flows import uses_of
from taskmq_migrate.native.schedules import CRONTAB, SCHEDULE, check_options, timing_of
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

MEMBERS = re.compile(
    r"due_start_time|from_schedule|is_due|remaining_(?:delta|estimate)|run_every|_orig_\w+"
)
MODELS = ("django_celery_beat.", "taskmq.integrations.django.beat.")
OTHER_USE = "this schedule would become a plain value, without Celery's methods and fields"
MAYBE_SCHEDULE = "converted schedules and django-celery-beat's models lack this member"


class BeatSchedule(PythonRule):
    id = "TMQ160"
    title = "the crontabs of beat entries become cron expressions"
    words = (
        "eat_schedule",
        "BEAT_SCHEDULE",
        "config_from_object",
        "crontab",
        "celery.schedules",
        "celery_beat",
    )
    page = Page(
        why="beat_schedule stays a dict, and the app converts it at run time. A crontab keeps the "
        "app's time zone, and both of its day fields must match, as in Celery. A task that the app "
        "does not define is sent as a Celery message.",
        risk="The scheduler continues from the last runs in Celery's schedule file, so stop "
        "Celery's beat before you start it. Routing keys and relative intervals are marked.",
        examples=(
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
        for member in file.nodes(cst.Attribute) if "schedule" in file.text.lower() else ():
            if MEMBERS.fullmatch(member.attr.value):
                is_certain = any(each.startswith(MODELS) for each in file.names(member))
                is_certain |= key_of(member.value).endswith("schedule")
                site = file.mark_at if is_certain else file.report_at
                yield site(member, f"{member.attr.value}: {MAYBE_SCHEDULE}")
        for node in (*file.nodes(cst.Dict), *file.nodes(cst.Call)):
            try:
                if isinstance(node, cst.Call) and file.is_(node.func, *CRONTAB, *SCHEDULE):
                    yield _timing(file, node)
                elif {"task", "schedule"} <= (fields := dict_items(node) or {}).keys():
                    _check_entry(file, fields)
            except Unclear as problem:
                yield file.mark_at(node, str(problem))


def _timing(file: PythonFile, call: cst.Call) -> Site:
    if any(isinstance(file.parent(each.node), cst.Attribute) for each in uses_of(file, call)):
        raise Unclear(OTHER_USE)
    timing = timing_of(file, call)
    edit = file.replace(file.span(call), *timing.parts)
    return file.convert_at(
        call, "a native timing", edit, imports=timing.imports, released=(call.func,)
    )


def _check_entry(file: PythonFile, fields: dict[str, cst.BaseExpression]) -> None:
    when = fields["schedule"]
    is_cron = literal_text(when) is not None or (
        isinstance(when, cst.Call) and file.is_(when.func, *CRONTAB, "taskmq.compat.celery_crontab")
    )
    if "relative" in fields and not is_literal(fields["relative"], "False") and not is_cron:
        raise Unclear("taskmq has no relative intervals; use a crontab")
    check_options((dict_items(fields.get("options")) or {}).keys())


RULE = BeatSchedule()
