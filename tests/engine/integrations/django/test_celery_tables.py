"""The apps over the tables of django-celery-beat and django-celery-results."""

import json
import os
import sqlite3
from contextlib import ExitStack, closing

import pytest
from tests.launcher import Process
from tests.waiting import wait_for

TASKMQ = {"TRANSPORT": "sqlite:///jobs.db", "INCLUDE": ["reports"]}
RESULTS = "django_celery_results_taskresult"
ADD_ROW = """
from taskmq.integrations.django.beat.models import *
from django.utils.timezone import now
clocked = ClockedSchedule.objects.create(clocked_time=now())
PeriodicTask.objects.create(name="once", task="reports.report", clocked=clocked, one_off=True)
"""


@pytest.fixture
def site(project):
    project.settings_module = "settings_with_tables"
    project.configure(TASKMQ=TASKMQ)
    return project


def query(site, sql):
    with closing(sqlite3.connect(site.folder / "shop.db", isolation_level=None)) as database:
        database.row_factory = sqlite3.Row
        return [dict(row) for row in database.execute(sql)]


def results(site):
    return {row["task_name"]: row for row in query(site, f"SELECT * FROM {RESULTS}")}  # noqa: S608


def test_rows_are_scheduled_and_edited(site):
    site.pass_cases("cases_periodic_tasks.py")


def test_the_migrations_match_the_models(site):
    assert "No changes" in site.manage("makemigrations", "--check", "--dry-run")


@pytest.mark.parametrize("pool", ["threads", "processes", "asyncio"])
def test_a_worker_writes_task_results(site, pool):
    site.configure(TASKMQ=TASKMQ, HAS_ASYNC_TASK=pool == "asyncio")
    site.manage("migrate")
    submit = "from reports import *; report.delay('x', copies=2); fail.delay()"
    extra = {"processes": "crash.delay()", "asyncio": "fetch.delay()"}.get(pool, "")
    site.manage("shell", "-c", f"{submit}; quiet.delay(); {extra}")
    site.manage("taskmq", "worker", "-P", pool, "-c", "1", "--until-idle")
    rows = results(site)
    if pool == "asyncio":
        assert rows.pop("reports.fetch")["result"] == '"fetched"'
    if pool == "processes":
        assert rows.pop("reports.crash")["status"] == "FAILURE"
    assert {name: row["status"] for name, row in rows.items()} == {
        "reports.report": "SUCCESS",
        "reports.fail": "FAILURE",
    }
    report, failed = rows["reports.report"], rows["reports.fail"]
    assert json.loads(report["result"]) == {"day": "x", "copies": 2}
    assert (report["task_args"], report["task_kwargs"]) == ("\"('x',)\"", "\"{'copies': 2}\"")
    assert report["date_started"] <= report["date_done"]
    assert json.loads(failed["result"])["exc_message"] == ["no paper", 7]
    assert "raise ValueError" in failed["traceback"]


def test_workers_outlast_missing_tables_and_then_run_a_new_row_once(site):
    # Workers write during `migrate`. A deferred transaction would not wait for SQLite's lock.
    site.configure(TASKMQ=TASKMQ, DATABASE={"OPTIONS": {"transaction_mode": "IMMEDIATE"}})
    command = [site.python, "manage.py", "taskmq", "worker", "--log-level", "info"]
    environ = os.environ | {"DJANGO_SETTINGS_MODULE": site.settings_module}
    log = site.folder / "log"
    with ExitStack() as stack:
        log.touch()
        for _ in range(2):
            worker = Process(
                command, cwd=site.folder, env=environ, preload="taskmq django", log=log
            )
            stack.enter_context(worker)
            stack.callback(worker.stop)
        wait_for(lambda: "django-periodic-tasks: unavailable" in log.read_text())
        site.manage("shell", "-c", "from reports import *; fail.delay()")
        wait_for(lambda: "cannot write the TaskResult" in log.read_text())
        site.manage("migrate")
        site.manage("shell", "-c", ADD_ROW)
        wait_for(lambda: results(site).get("reports.report", {}).get("status") == "SUCCESS")
    assert results(site)["reports.report"]["periodic_task_name"] == "once"
    assert log.read_text().count("periodic task 'once': job") == 1


def migrate_with_celery(site, *target):
    site.configure(INSTALLED_APPS=["django_celery_results"], ROOT_URLCONF=None, TEMPLATES=[])
    output = site.manage("migrate", "--skip-checks", *target)
    site.configure(TASKMQ=TASKMQ)
    return output


def test_the_tables_of_an_older_release_are_completed_and_can_be_handed_back(site):
    migrate_with_celery(site, "django_celery_results", "0010")
    columns = "task_id, status, content_type, content_encoding, date_created, date_done"
    query(site, f"INSERT INTO {RESULTS} ({columns}) VALUES ('a', 'SUCCESS', '', '', 0, 0)")  # noqa: S608
    site.manage("migrate")
    assert results(site)[None].items() >= {"task_id": "a", "date_started": None}.items()
    assert "No migrations to apply" in migrate_with_celery(site)


def test_tables_that_are_too_old_are_refused(site):
    migrate_with_celery(site, "django_celery_results", "0005")
    done = site.run("manage.py", "migrate")
    assert done.returncode == 1
    assert "upgrade django-celery-results" in done.stderr
