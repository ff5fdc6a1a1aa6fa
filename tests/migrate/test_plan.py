"""The planner converts only what keeps the whole project working."""

import json
import os
import sys

import pytest
from click.testing import CliRunner
from tests.launcher import run_command
from tests.migrate.tools import migrate

from taskmq_migrate.answers import Answers
from taskmq_migrate.cli.main import cli

pytestmark = pytest.mark.system

APP = 'from celery import Celery\n\napp = Celery("shop", broker="redis://db", include=["jobs"])\n'
JOBS = """from celery import shared_task


@shared_task(bind=True)
def send(self, to):
    if self.request.retries < 2:
        raise self.retry(countdown=1)
"""
CALLER = 'from jobs import send\n\nsend.apply_async(("a",), countdown=5)\n'
PROJECT = {
    "main.py": APP,
    "jobs.py": JOBS,
    "web.py": CALLER,
    "Procfile": "w: celery -A main worker\n",
}


def convert(files, *paths, **answers):
    """Convert, and check that a second run changes nothing."""
    options = {"to": "native", "planned": True, "paths": paths or (".",)}
    options["answers"] = Answers(**answers)
    run = migrate(files, **options)
    assert not run.result.failed
    assert migrate(run.files, **options).files == run.files
    return run


def changed(run, files=PROJECT):
    return {name for name, text in run.files.items() if text != files[name]}


def test_a_task_file_is_converted_alone():
    run = convert(PROJECT, "jobs.py")
    assert changed(run) == {"jobs.py"}
    assert "from celery" not in run.files["jobs.py"]


@pytest.mark.parametrize("path", ["web.py", "main.py", "Procfile"])
def test_callers_and_the_app_wait_for_the_tasks(path):
    assert changed(convert(PROJECT, path)) == set()


def test_the_app_takes_the_command_lines_with_it():
    files = convert(convert(PROJECT, "jobs.py").files, "web.py").files
    assert 'send.submit("a", eta=5)' in files["web.py"]
    run = convert(files, "main.py")
    assert changed(run, files) == {"main.py", "Procfile", "jobs.py"}  # It imports compat.task.
    assert run.files == convert(PROJECT).files


def test_a_task_of_the_app_goes_through_its_engine():
    files = {
        **PROJECT,
        "jobs.py": "from main import app\n\n\n@app.task\ndef send(to: bytes): ...\n",
    }
    first = convert(files, "jobs.py").files
    assert "@app.engine.task(convert=False)\n" in first["jobs.py"]
    assert "@app.task(convert=False)\n" in convert(first).files["jobs.py"]


@pytest.mark.parametrize(
    "use",
    [
        "import vendor\nfrom jobs import send\nvendor.use(send)\n",
        "from jobs import send\nALL = [send]\nALL[0].retry()\n",
        "import jobs\njobs.send.request.retries = 3\n",
        "from jobs import send as s\ns.app.conf\n",
        'from jobs import send\npatch.object(send, "retry")\n',
        'import pytest\npatch("celery.app.task.Task.retry")\n',
    ],
)
def test_only_the_decorator_changes_however_the_task_is_used(use):
    run = convert({**PROJECT, "other.py": use}, "jobs.py")
    text = run.files["jobs.py"].replace(", celery={}", "")
    assert text == JOBS.replace("celery", "taskmq").replace("shared_", "")


@pytest.mark.parametrize(
    "line",
    [
        "self.request.root_id",
        "self.retry(queue=to)",
        "self.backend.forget(to)",
    ],
)
def test_a_body_that_needs_celery_keeps_the_app_but_not_the_task(line):
    run = convert({**PROJECT, "jobs.py": f"{JOBS}    {line}\n"})
    assert "@task(bind=True)" in run.files["jobs.py"]
    assert [each.path for each in run.result.plan.blockers] == ["jobs.py"]
    assert "Celery(" in run.files["main.py"]


@pytest.mark.parametrize(
    "use",
    [
        "from jobs import send\nsend.backend.forget(1)\n",
        "from celery import bootsteps\nbootsteps.Step\n",
    ],
)
def test_a_use_that_needs_celery_keeps_the_app_but_not_the_task(use):
    run = convert({**PROJECT, "other.py": use})
    assert "@task(" in run.files["jobs.py"]
    assert "TODO(taskmq-migrate" in run.files["other.py"]
    assert "Celery(" in run.files["main.py"]
    assert run.files["Procfile"] == PROJECT["Procfile"]
    assert "apply_async" not in run.files["web.py"]


def test_the_last_step_removes_the_markers_of_earlier_steps():
    blocked = convert(
        {**PROJECT, "other.py": "from celery import bootsteps\nbootsteps.Step\n"}
    ).files
    del blocked["other.py"]
    assert convert(blocked).files == convert(PROJECT).files


def test_a_file_that_cannot_be_parsed_keeps_the_app():
    run = migrate({**PROJECT, "old.py": "import celery\nprint 1 2\n"}, to="native", planned=True)
    assert run.result.failed
    assert not run.result.plan.finished


@pytest.mark.parametrize(
    ("option", "converted"),
    [
        ("max_retries=A if B else C", "max_attempts=(A if B else C) + 1"),
        ("max_retries=None", "max_attempts=None"),
        ("ignore_result=A or B", "store_result=not (A or B)"),
    ],
)
def test_options_keep_their_meaning(option, converted):
    files = {**PROJECT, "jobs.py": JOBS.replace("bind=True", f"bind=True, {option}")}
    assert converted in convert(files).files["jobs.py"]


def test_plan_shows_the_order_and_the_blockers(tmp_path, monkeypatch):
    files = {
        **PROJECT,
        "a_first.py": CALLER,
        "other.py": "from celery import bootsteps\nbootsteps.Step\n",
    }
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    plan = json.loads(CliRunner().invoke(cli, ["plan", "--json"]).output)
    assert plan["steps"] == ["jobs.py", "a_first.py", "web.py"]
    assert [each["path"] for each in plan["blockers"]] == ["other.py"]
    shown = CliRunner().invoke(cli, ["plan"]).output
    assert "Tasks: 1 (0 native, 1 ready" in shown
    assert "The last step (main.py) waits for:" in shown
    assert {name: (tmp_path / name).read_text() for name in files} == files


def test_an_app_of_the_tests_of_a_reusable_package_stays():
    run = convert({"tests/settings.py": APP, "jobs.py": JOBS})
    assert run.result.plan.app is None
    assert run.files["tests/settings.py"] == APP
    assert "@task(" in run.files["jobs.py"]


def test_a_broker_that_only_a_compose_file_shows_is_enough():
    files = {**PROJECT, "main.py": APP.replace(' broker="redis://db",', "")}
    assert not convert(files).result.plan.finished
    compose = "services:\n  w:\n    environment:\n      CELERY_BROKER_URL: redis://db\n"
    assert convert({**files, "docker-compose.yml": compose}).result.plan.finished


@pytest.mark.parametrize(
    ("files", "path", "use", "needs_default_app"),
    [
        ({}, "web.py", "send.apply_async(('a',))", False),
        ({}, "web.py", "send.apply(('a',))", True),
        (PROJECT, "web.py", "send.apply(('a',))", False),
        (PROJECT, "test_it.py", "send.push_request(retries=2); send.run('a')", True),
        (
            PROJECT,
            "test_it.py",
            "from unittest import mock; mock.patch('jobs.send.si').start()",
            True,
        ),
    ],
)
def test_a_task_that_is_used_before_any_app_exists_gets_celerys_default_app(
    files, path, use, needs_default_app, tmp_path
):
    run = convert(files | {"jobs.py": JOBS, path: f"from jobs import send\n{use}\n"}, "jobs.py")
    assert ("celery={}" in run.files["jobs.py"]) == needs_default_app
    assert "@task(" in run.files["jobs.py"]
    for name, text in run.files.items():
        (tmp_path / name).write_text(text)
    if needs_default_app:
        environ = os.environ | {"CELERY_BROKER_URL": "memory://"}
        run_command([sys.executable, path], cwd=tmp_path, env=environ, check=True)
