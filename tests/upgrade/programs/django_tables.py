"""``django_tables.py write URL`` fills the tables of the Django apps for schedules and results."""

import sys
from contextlib import redirect_stdout
from datetime import timedelta
from urllib.parse import urlsplit

import django
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.utils import timezone

import taskmq

PACKAGE = "taskmq.integrations.django"


def database(url):
    if url.scheme == "sqlite":
        return {"ENGINE": "django.db.backends.sqlite3", "NAME": url.path[1:]}
    login = {"HOST": url.hostname, "PORT": url.port, "USER": url.username}
    return {"ENGINE": "django.db.backends.postgresql", "NAME": url.path[1:], **login}


settings.configure(
    INSTALLED_APPS=[PACKAGE, f"{PACKAGE}.beat", f"{PACKAGE}.results"],
    DATABASES={"default": database(urlsplit(sys.argv[2]))},
    TASKMQ={"TRANSPORT": "sqlite:///store.db"},
    USE_TZ=True,
)
django.setup()
call_command("migrate", verbosity=0)
periodic, intervals, crontabs = (
    apps.get_model("django_celery_beat", name).objects
    for name in ("PeriodicTask", "IntervalSchedule", "CrontabSchedule")
)
results = apps.get_model("django_celery_results", "TaskResult").objects


@taskmq.task(name="invert")
def invert(number: int) -> float:
    return 1 / number


def add_overdue(name, number, **schedule):
    last_run_at = timezone.now() - timedelta(days=400)
    periodic.create(
        name=name, task="invert", args=f"[{number}]", last_run_at=last_run_at, **schedule
    )


def run_due():
    call_command("taskmq", "beat", "--once")
    call_command("taskmq", "worker", "--until-idle")


def write():
    daily = intervals.create(every=1, period="days")
    add_overdue("ran", 2, interval=daily)
    invert.call(0).options(id="failed").submit()
    run_due()
    assert results.count() == 2
    add_overdue("due", 4, crontab=crontabs.create(minute="0", hour="9", timezone="Europe/Paris"))
    add_overdue("disabled", 5, interval=daily, enabled=False)


def drain():
    call_command("makemigrations", "--check", "--dry-run", verbosity=0)
    run_due()
    runs = dict(periodic.values_list("name", "total_run_count"))
    assert runs == {"ran": 1, "due": 1, "disabled": 0}, runs
    assert str(periodic.get(name="due").crontab.timezone) == "Europe/Paris"
    assert sorted(each.result for each in results.filter(status="SUCCESS")) == ["0.25", "0.5"]
    assert "ZeroDivisionError" in results.get(task_id="failed", status="FAILURE").traceback


with redirect_stdout(sys.stderr):
    {"write": write, "drain": drain}[sys.argv[1]]()
