"""`plan` says each thing once, and only what concerns the project."""

import json

import pytest
from tests.migrate.test_commands import Call
from tests.migrate.test_finish import JOBS, MAIN, URL

SERVICE = {"main.py": MAIN, "jobs.py": JOBS}


def report(folder, files, *command):
    call = Call(folder)
    for name, text in ({"main.py": MAIN, "jobs.py": JOBS} | files).items():
        call.write(name, text)
    assert call(*command, "--jobs", "1") == 0
    return call.output.decode()


def test_a_project_on_sqs_is_told_first_that_it_keeps_the_package(tmp_path):
    for command in (["plan"], ["apply", "--to", "native"]):
        said = report(tmp_path, {"main.py": MAIN.replace(URL, "sqs://")}, *command)
        assert said.startswith("This project uses SQS, so it stays on taskmq's celery package: ")


def test_only_the_differences_of_used_features_are_listed(tmp_path):
    said = report(tmp_path, {}, "plan")
    assert "runs again" in said
    assert [each for each in ("priority", "chord", "Flower", "SQS") if each in said] == []
    urgent = JOBS.replace("@shared_task", "@shared_task(priority=3)")
    assert "each priority" in report(tmp_path, {"jobs.py": urgent}, "plan")


def test_a_reason_that_several_tasks_share_is_given_once(tmp_path):
    files = {
        "jobs.py": f"{JOBS}\n\n@shared_task\ndef pack(): ...\n",
        "web.py": "import library\nfrom jobs import pack, send\n\n"
        "library.use(pack.backend)\nlibrary.use(send.backend)\n",
    }
    said = report(tmp_path, files, "plan")
    assert "2 places: TMQ122 backend: " in said
    assert "web.py:4, web.py:5" in said


def test_the_verdict_shows_every_obstacle_at_once(tmp_path):
    files = {
        "main.py": MAIN.replace(URL, "amqp://db") + "app.conf.task_acks_late = False\n"
        "CACHE = 'redis://:hunter2@cache/1'\napp.send_task('billing.charge')\n",
        "steps.py": "from celery import bootsteps\n\nbootsteps.Step\n",
        "requirements.txt": "celery\ncelery-progress\nflower\n",
        ".python-version": "3.9.2\n",
    }
    said = report(tmp_path, files, "plan")
    assert said.startswith("Verdict: upgrade Python first")
    assert "the last step needs 2 answers and 1 edit by hand" in said.splitlines()[0]
    for part in (
        "celery-progress needs",
        "billing.charge is not",
        "steps.py:",
        ".python-version:1",
    ):
        assert part in said
    assert "redis://***@cache/1 as setting:CACHE (main.py:5)" in said
    assert [each for each in ("hunter2", "flower needs", "late-schedules") if each in said] == []

    table = "\n".join(json.loads(report(tmp_path, files, "plan", "--json"))["verdict"]["answers"])
    table = table.replace('# store = ""', 'store = "redis://db"').replace('# "at-', '"at-')
    answered = report(tmp_path, files | {"pyproject.toml": table}, "plan", "--json")
    assert json.loads(answered)["verdict"]["questions"] == []


@pytest.mark.parametrize(
    ("name", "text", "says"),
    [
        ("Dockerfile", "FROM docker.io/python:3.8-slim\n", "selects 3.8"),
        ("Dockerfile", "ARG PYTHON_VERSION=3.9\n", "selects 3.9"),
        ("Dockerfile", "FROM python:3.10\n# FROM python:3.8\n", ""),
        ("runtime.txt", "python-3.7.4\n", "selects 3.7"),
        ("Pipfile", '[requires]\npython_version = "3.8"\n', "selects 3.8"),
        ("pyproject.toml", '[tool.poetry.dependencies]\npython = "~3.9"\n', "selects ~3.9"),
        ("pyproject.toml", '[project]\nrequires-python = ">=3.8"\n', "raise the minimum"),
        ("pyproject.toml", '[project]\nrequires-python = ">=3.11,<4"\n', ""),
        ("setup.cfg", "[mypy]\npython_version = 3.8\n", ""),
        ("requirements.txt", 'tomli; python_version == "3.9"\n', ""),
    ],
)
def test_an_old_python_is_named_before_the_first_step(tmp_path, name, text, says):
    said = report(tmp_path, {name: text}, "apply", "--to", "shim")
    assert says in said
    assert ("TMQ007" in said) == bool(says)


def test_each_service_gets_its_own_kind_of_app(tmp_path):
    django = f"{MAIN}app.config_from_object('django.conf:settings', namespace='CELERY')\n"
    files = {
        "main.py": django,
        "api/queue.py": MAIN.replace("jobs", "work"),
        "api/work.py": JOBS,
        "Procfile": "site: celery -A main worker\napi: celery -A api.queue worker\n",
    }
    assert '# services = ["api"]' in report(tmp_path, files, "plan")
    assert "Service api/: Tasks: 1" in report(tmp_path, files, "plan", "--service", "api")
    assert Call(tmp_path)("plan", "--service", "absent") == 4
    report(tmp_path, files, "apply", "--to", "native", "--service", "api")
    assert "= ConvertedDjangoApp(" in (tmp_path / "main.py").read_text()
    assert "= ConvertedApp(" in (tmp_path / "api/queue.py").read_text()
    assert (tmp_path / "Procfile").read_text().count(": taskmq -A") == 2
    assert Call(tmp_path)("check", "--to", "native", "--service", "api", "--jobs", "1") == 0


def test_a_blocked_service_does_not_hold_another_back(tmp_path):
    files = {f"{each}/{name}": text for each in "ab" for name, text in SERVICE.items()}
    files |= {"b/main.py": MAIN.replace(URL, "amqp://db"), "Procfile": "b: celery -A main worker\n"}
    call = Call(tmp_path)
    for name, text in files.items():
        call.write(name, text)
    call.write("pyproject.toml", '[tool.taskmq-migrate]\nservices = ["a", "b"]\n')
    assert call("apply", "--to", "native", "--jobs", "1") == 0
    assert ["Converted" in (tmp_path / each / "main.py").read_text() for each in "ab"] == [
        True,
        False,
    ]
    assert (tmp_path / "Procfile").read_text() == files["Procfile"]
    options = ("--store", "redis://db", "--verify", "true", "--jobs", "1")
    assert call("apply", "--to", "native", *options) == 0
    assert "taskmq -A main" in (tmp_path / "Procfile").read_text()
