"""Before the last step, an option without an exact native form stays Celery's."""

import pytest
from tests.migrate.test_plan import APP, convert
from tests.migrate.tools import one_line

HEAD = """from celery import Task, shared_task

import settings

DEFAULTS = {"queue": "mail"}


class Patient(Task):
    default_retry_delay = 7


"""


def project(options, body="pass", other=""):
    jobs = f"{HEAD}@shared_task{options}\ndef send(self):\n    {body}\n"
    return {"main.py": APP, "jobs.py": jobs, "other.py": other}


def decorator(run):
    return next(each for each in one_line(run.files["jobs.py"]).splitlines() if each[:1] == "@")


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", ""),
        ("()", "()"),
        ("( name = 'a',bind=True )", "( name = 'a',bind=True )"),
        ("(time_limit=5, acks_late=True)", '(hard_timeout=5, celery={"acks_late": True})'),
        ("(priority=settings.LOW)", '(celery={"priority": settings.LOW})'),
        ("(rate_limit=settings.RATE)", '(celery={"rate_limit": settings.RATE})'),
        ("(max_retries=settings.TRIES)", '(celery={"max_retries": settings.TRIES})'),
        ("(max_retries=5)", "(retry=celery_retry(max_attempts=6))"),
        ("(base=Patient, max_retries=5)", '(base=Patient, celery={"max_retries": 5})'),
        ("(base=settings.Once, once=1)", '(base=settings.Once, celery={"once": 1})'),
        ("(timeout=5)", '(celery={"timeout": 5})'),
        ("(queue=Queue('a'))", """(celery={"queue": Queue('a')})"""),
        ("(**settings.ALL)", "(celery=settings.ALL)"),
        ("(bind=True, trail=0, **DEFAULTS)", '(bind=True, celery={"trail": 0, **DEFAULTS})'),
    ],
)
def test_an_option_is_native_only_where_that_is_exact(before, after):
    assert decorator(convert(project(before), "jobs.py")).replace("'", '"') == (
        f"@task{after}".replace("'", '"')
    )


@pytest.mark.parametrize(
    ("body", "other", "is_native"),
    [
        ("print(self.request.retries)", "", True),
        ("self.retry(max_retries=9)", "", False),
        ("back_off(self)", "", False),
        ("pass", "from jobs import send\nassert send.retry_backoff\n", False),
        ("pass", "from unittest import mock\nmock.patch('jobs.send.retry')\n", False),
        ("pass", "task_annotations = load()\n", False),
    ],
)
def test_automatic_retries_stay_celerys_if_other_code_has_a_part(body, other, is_native):
    files = project("(bind=True, autoretry_for=(OSError,), retry_backoff=True)", body, other)
    assert ("retry=Retry(" in decorator(convert(files, "jobs.py"))) == is_native


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("(acks_late=True, trail=False)", ""),
        ("(**DEFAULTS)", '(queue="mail")'),
        ("(max_retries=settings.N)", "(retry=celery_retry(max_attempts=settings.N + 1))"),
        ("(acks_late=True, track_started=True)", '(celery={"track_started": True})'),
    ],
)
def test_the_last_step_converts_what_has_stayed(before, after):
    run = convert(convert(project(before), "jobs.py").files)
    assert run.result.plan.finished
    assert decorator(run) == f"@task{after}"


@pytest.mark.parametrize("options", ["(exchange='a')", "(**settings.ALL)", "(base=settings.Once)"])
def test_no_comment_accepts_what_a_converted_app_would_refuse(options):
    files = convert(project(options), "jobs.py").files
    accepted = "# taskmq-migrate: ignore[TMQ110]\n@task"
    run = convert(files | {"jobs.py": files["jobs.py"].replace("@task", accepted)})
    assert [each.rule for each in run.result.plan.blockers] == ["TMQ110"]


def test_two_tasks_of_one_app_with_the_same_name_stay():
    jobs = "from main import app\n" + "@app.task(name='a')\ndef {}(): ...\n" * 2
    run = convert({"main.py": APP, "jobs.py": jobs.format("one", "two")})
    assert "engine" not in run.files["jobs.py"]
    assert "same name" in run.result.plan.tasks[0].reason
