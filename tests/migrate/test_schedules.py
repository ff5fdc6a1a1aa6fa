"""Schedules on the way to the engine's: time zones, and what is computed."""

from textwrap import indent

import pytest
from tests.migrate.tools import migrate

from taskmq.compat import celery_schedules
from taskmq.schedule import cron

HEAD = """from celery import Celery
from celery.schedules import crontab
from datetime import timedelta

app = Celery("shop")
MINUTES = 60
EVERY = 15 * MINUTES


@app.task
def check(): ...


@app.on_after_finalize.connect
def set_up(sender, **kwargs):
    at = hash("shop") % 1440
"""


@pytest.mark.parametrize(
    ("when", "after"),
    [
        ("15 * 60", "every(check.name, seconds=15 * 60, from_last_run=True)"),
        ("EVERY", "every(check.name, seconds=EVERY, from_last_run=True)"),
        (
            "timedelta(minutes=MINUTES)",
            "every(check.name, seconds=timedelta(minutes=MINUTES).total_seconds(), "
            "from_last_run=True)",
        ),
        ("timedelta(minutes=2)", "every(check.name, seconds=120, from_last_run=True)"),
        (
            "crontab(hour=at // 60, minute=at % 60)",
            "cron(check.name, celery_crontab(hour=at // 60, minute=at % 60))",
        ),
        ("at", ""),
        ("interval()", ""),
        ("crontab(minute=at, nowfun=now)", ""),
    ],
)
def test_when_a_task_runs(when: str, after: str) -> None:
    before = f"{HEAD}    sender.add_periodic_task({when}, check.s())\n"
    text = migrate({"shop.py": before}, to="native", only=("TMQ161",)).text
    if after:
        assert f"    sender.schedule({after})\n" in text
    else:
        assert f"    sender.add_periodic_task({when}, check.s())\n" in text


@pytest.mark.parametrize(
    ("fields", "line"),
    [
        ('0, 9, day_of_week="Monday", day_of_month="1-7"', '"0 9 1-7 * +mon"'),
        ('0, "22-2"', '"0 22,23,0,1,2 * * *"'),
        ('0, 0, day_of_week="fri-mon"', '"0 0 * * 5,6,0,1"'),
        ('"*/60"', '"0 * * * *"'),
    ],
)
def test_a_crontab_keeps_its_meaning(fields, line):
    before = f"{HEAD}    sender.add_periodic_task(crontab({fields}), check.s())\n"
    text = migrate({"shop.py": before}, to="native", only=("TMQ161",)).text
    assert f"cron(check.name, {line})" in text


def test_a_call_with_one_argument_per_line_keeps_that_layout():
    call = "sender.add_periodic_task(\n    crontab(\n        hour=at,\n    ),\n    check.s(),\n)\n"
    text = migrate({"shop.py": HEAD + indent(call, "    ")}, to="native", only=("TMQ161",)).text
    expected = """sender.schedule(
    cron(
        check.name,
        celery_crontab(
            hour=at,
        ),
    )
)
"""
    assert indent(expected, "    ") in text


ENTRY = '{"task": "t", "schedule": crontab(hour=HOUR, minute=0)}'
COMPUTED = {
    "function": f'def entries():\n    return {{"a": {ENTRY}}}\nCELERY_BEAT_SCHEDULE = entries()',
    "comprehension": f'CELERY_BEAT_SCHEDULE = {{name: {ENTRY} for name in "a"}}',
    "condition": f'CELERY_BEAT_SCHEDULE = {{}}\nif HOUR:\n    CELERY_BEAT_SCHEDULE["a"] = {ENTRY}',
    "update": f"CELERY_BEAT_SCHEDULE = {{}}\nCELERY_BEAT_SCHEDULE.update(a={ENTRY})  # why\nX = 1",
    "variable": "AT = crontab(hour=7, minute=0)\n"
    'CELERY_BEAT_SCHEDULE = {"a": dict(task="t", schedule=AT)}',
    "field": f'CELERY_BEAT_SCHEDULE = {{"a": {ENTRY}}}',
}


@pytest.mark.parametrize("kind", COMPUTED)
def test_computed_entries_become_the_same_schedules(kind):
    before = f"from celery.schedules import crontab\n\nHOUR = 7\n{COMPUTED[kind]}"
    run = migrate({"settings.py": before}, to="native", only=("TMQ160",))
    assert "from celery" not in run.text
    assert "TODO" not in run.text
    assert migrate(run.files, to="native", only=("TMQ160",)).files == run.files
    settings = {}
    exec(run.text, settings)  # noqa: S102  # written by the test
    assert celery_schedules(settings["CELERY_BEAT_SCHEDULE"]) == [cron("t", "0 7 * * *", name="a")]


@pytest.mark.parametrize(
    "entry",
    [
        '"schedule": 5, "relative": True',
        '"schedule": 5, "options": {"routing_key": "a"}',
        '"schedule": schedule(5, relative=True)',
    ],
)
def test_an_entry_that_cannot_be_kept_is_marked(entry):
    code = (
        f'from celery.schedules import schedule\nbeat_schedule = {{"a": {{"task": "t", {entry}}}}}'
    )
    assert migrate({"a.py": code}, to="native", only=("TMQ160",)).messages() == ["TMQ160 marked"]
