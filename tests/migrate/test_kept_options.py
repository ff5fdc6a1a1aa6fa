"""Before the last step, an option without an exact native form stays Celery's."""

import pytest
from tests.migrate.test_plan import APP, convert
from tests.migrate.tools import one_line

pytestmark = pytest.mark.system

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
        ("(time_limit=settings.N or None)", "(hard_timeout=settings.N or None)"),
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


OWN_METHOD = """from celery import Celery


class Shop(Celery):
    def task(self, *args, **options):
        return super().task(*args, **{"time_limit": 1, **options})


app = Shop(broker="redis://db")
"""


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", ""),
        ("()", "(celery={})"),
        ("(bind=True, time_limit=5)", '(bind=True, celery={"time_limit": 5})'),
    ],
)
def test_an_apps_own_task_method_gets_all_options_as_they_were(before, after):
    jobs = f"from main import app\n\n\n@app.task{before}\ndef send(self): ...\n"
    run = convert({"main.py": OWN_METHOD, "jobs.py": jobs})
    assert (decorator(run), run.result.plan.finished) == (f"@app.engine.task{after}", False)


@pytest.mark.parametrize(
    ("test", "stays"),
    [
        ('sys.modules["celery"] = stub\nimport jobs', True),
        ('patch.dict(sys.modules, {"main": stub})\nimport jobs', True),
        ('sys.modules.setdefault("celery", stub)\nimport other', False),
        ('sys.modules["torch"] = stub\nimport jobs', False),
    ],
)
def test_a_task_stays_if_its_test_stubs_celery_or_the_app(test, stays):
    run = convert(project("") | {"test_it.py": f"import sys\n{test}\n"}, "jobs.py")
    assert (decorator(run) == "@shared_task") == stays


def test_a_value_of_several_lines_is_indented_in_its_new_place():
    options = "(\n    acks_late=True,\n    ignored=(\n" + "        OSError,\n" * 8 + "    ),\n)"
    text = convert(project(options), "jobs.py").files["jobs.py"]
    assert '        "ignored": (\n            OSError,\n' in text
    assert "            OSError,\n        ),\n    },\n)\n" in text
