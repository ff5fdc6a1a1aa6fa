"""Decisions are answers, given as flags or in pyproject.toml."""

import os
import sys
from pathlib import Path

import pytest
from tests.launcher import run_command
from tests.migrate.test_commands import Call
from tests.migrate.test_finish import JOBS, MAIN, URL
from tests.migrate.test_plan import convert
from tests.migrate.tools import worker

from taskmq_migrate.answers import ACCEPTABLE

REFUSED = {
    "at-least-once": "task_acks_late=False",
    "builtin-autoscaler": "worker_autoscaler='own:Scaler'",
    "current-app": "set_as_current=False",
    "late-schedules": "beat_cron_starting_deadline=60",
    "no-inherited-priority": "task_inherit_parent_priority=True",
    "rate-limits-apply": "worker_disable_rate_limits=True",
}


def with_arguments(*names):
    arguments = ", ".join(REFUSED[each] for each in names)
    return {
        "main.py": MAIN.replace("include=", f"{arguments}, backend='rpc://', include="),
        "jobs.py": JOBS,
    }


@pytest.mark.parametrize("name", REFUSED)
def test_a_marker_names_the_difference_that_lifts_it(name):
    others = tuple(ACCEPTABLE.keys() - {name})
    asked = convert(with_arguments(name), accept=others)
    assert f"--accept {name}" in asked.files["main.py"]
    assert not asked.result.plan.finished
    plan = convert(asked.files, accept=(name,)).result.plan
    assert plan.finished
    assert ACCEPTABLE[name] in plan.differences


@pytest.mark.system
def test_a_project_with_every_difference_runs_a_job(tmp_path, redis_url):
    files = convert(with_arguments(*REFUSED), accept=tuple(ACCEPTABLE)).files
    for name, text in files.items():
        (tmp_path / name).write_text(text.replace(URL, redis_url).replace("...", "return to"))
    code = "import main, jobs; print(jobs.send.delay(7).get(40), main.app.result('x').state)"
    with worker("main", tmp_path, os.environ):
        done = run_command([sys.executable, "-c", code], cwd=tmp_path, timeout=60)
    assert done.stdout.startswith("7 "), done.stderr


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (["--accept", "at-least"], "did you mean at-least-once?"),
        (["--accept", "json-only"], "because JSON changes or refuses values"),
        (["--accept", "thread-pool"], "timeouts never fire"),
        (["--accept", "all"], "not a known difference"),
        (["--store", "redis://:hunter2@db"], "use env:NAME"),
        (["--store", "mysql://db"], "a Redis or PostgreSQL URL"),
        (["--store", "env:JOBS"], "--driver"),
        (["--store", "env:JOBS", "--driver", "mysql"], "redis or postgres"),
    ],
)
def test_a_wrong_answer_is_refused(tmp_path, options, error):
    call = Call(tmp_path)
    assert call("apply", "--to", "native", *options) == 4
    assert error in call.errors
    assert "hunter2" not in call.errors


@pytest.mark.parametrize(
    "code",
    [
        "isinstance(app, Celery)",
        "mock.Mock(spec=Celery)",
        "cast(Celery, app).conf.timezone = 'UTC'",
        "other: Celery | None = None",
    ],
)
def test_another_reference_to_the_class_is_renamed(code):
    main = f"from typing import cast\nfrom unittest import mock\n{MAIN}{code}\n"
    after = convert({"main.py": main, "jobs.py": JOBS}).files["main.py"]
    assert code.replace("Celery", "ConvertedApp") in after


@pytest.mark.parametrize(
    "app",
    [
        "app = Celery(BROKER)",
        "app = Celery(\n    BROKER,\n    autofinalize=False,\n)",
        "app = Celery(\n    **dict(BROKER)  # all\n)",
        'class Shop(Celery):\n    """Ours."""\napp = Shop(BROKER)',
        "class Shop(Celery):\n    @property\n    def x(self): ...\napp = Shop(BROKER)",
        "app: Celery = cast(Celery, current_app)\napp.conf.update(broker_url='redis://db')",
    ],
)
def test_each_kind_of_app_is_converted(app):
    main = f"from typing import cast\nfrom celery import Celery, current_app\n{app}\n"
    run = convert({"main.py": main.replace("BROKER", "broker='redis://db'"), "jobs.py": JOBS})
    assert run.result.plan.finished
    assert "ConvertedApp" in run.files["main.py"]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("pyproject.toml", "[tool.ruff]\nline-length = 50\n[tool.isort]\nline_length = 99\n"),
        ("pyproject.toml", "[tool.ruff.lint]\n[tool.black]\nline-length = 50\n"),
        ("ruff.toml", "line-length = 50\n[lint]\n"),
        ("setup.cfg", "[flake8]\nmax-line-length = 50\n"),
        (".editorconfig", "[*.js]\nmax_line_length = 99\n[*.py]\nmax_line_length = 50\n"),
    ],
)
def test_new_code_has_the_line_length_of_the_project(name, text):
    main = 'from celery import Celery\n\napp = Celery("shop", broker="amqp://db")\n'
    main += "app.config_from_object('django.conf:settings')\n"
    long = f"x = max({'1, ' * 20}2)\n"
    files = {"main.py": main, "jobs.py": JOBS + long, name: text}
    after = convert(files, store="env:JOBS", driver="redis").files
    assert "ConvertedDjangoApp" in after["main.py"]
    assert max(map(len, after["main.py"].splitlines())) <= 50
    assert long in after["jobs.py"]


def test_the_manual_lists_each_difference():
    manual = (Path(__file__).parents[2] / "docs/migrate/README.md").read_text()
    assert [name for name, text in ACCEPTABLE.items() if f"`{name}` | {text}" not in manual] == []
