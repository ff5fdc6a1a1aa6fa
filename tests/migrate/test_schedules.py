"""Schedules on the way to the engine's: time zones, and what is computed."""

import pytest
from tests.migrate.tools import migrate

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
        ("15 * 60", "every(check.name, seconds=15 * 60)"),
        ("EVERY", "every(check.name, seconds=EVERY)"),
        (
            "timedelta(minutes=MINUTES)",
            "every(check.name, seconds=timedelta(minutes=MINUTES).total_seconds())",
        ),
        ("timedelta(minutes=2)", "every(check.name, seconds=120)"),
        (
            "crontab(hour=at // 60, minute=at % 60)",
            'cron(check.name, f"{at % 60} {at // 60} * * *", tz=sender.config.timezone)',
        ),
        ("at", ""),
        ("interval()", ""),
        ("crontab(minute=at)", ""),
        ("crontab(minute=at // 'x'.y)", ""),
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
        ('0, 9, day_of_week="Monday", day_of_month="1-7"', '"0 9 1-7 * mon", days="and"'),
        ('0, "22-2"', '"0 22,23,0,1,2 * * *"'),
        ('0, 0, day_of_week="fri-mon"', '"0 0 * * 5,6,0,1"'),
        ('"*/60"', '"0 * * * *"'),
    ],
)
def test_a_crontab_keeps_its_meaning(fields, line):
    before = f"{HEAD}    sender.add_periodic_task(crontab({fields}), check.s())\n"
    text = migrate({"shop.py": before}, to="native", only=("TMQ161",)).text
    assert f"cron(check.name, {line}, tz=sender.config.timezone)" in text
