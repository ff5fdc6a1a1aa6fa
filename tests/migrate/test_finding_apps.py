"""The app is found by its class, its factory or the command that starts it, never by a guess."""

import json

import pytest
from click.testing import CliRunner
from tests.migrate.test_plan import APP, JOBS, PROJECT, convert

from taskmq_migrate.cli.main import cli
from taskmq_migrate.planning.plan import TaskState
from taskmq_migrate.problems import Refused
from taskmq_migrate.shell.workercommands import apps_in_commands

TASKS = 'from main import queue\n\n\n@queue.task(name="pack")\ndef pack(): ...\n'
FROM_LIBRARY = {"main.py": "from housekit import Queue\n\nqueue = Queue()\n", "jobs.py": TASKS}
WORKER = {"Procfile": "worker: celery -A main:queue worker\n"}


def plan_of(files, folder, monkeypatch, *arguments):
    for name, text in files.items():
        (folder / name).write_text(text)
    monkeypatch.chdir(folder)
    done = CliRunner().invoke(cli, ["plan", "--json", *arguments], catch_exceptions=False)
    return json.loads(done.output)


@pytest.mark.parametrize(
    ("text", "apps"),
    [
        ("exec celery --quiet -A run.queue beat", ["run.queue"]),
        ("\tcelery \\\n\t\t--app=run:queue worker", ["run:queue"]),
        ('CMD ["celery", "-A", "run", "worker"]', ["run"]),
        ("command:\n  - celery\n  - -A\n  - run\n  - worker", ["run"]),
        ('CELERY_APP="run"', ["run"]),
        ("# celery -A old worker", []),
        ("celery worker && flask --app web run", []),
        ("pip install celery\nflask --app web run", []),
        ("celery -A $APP worker", []),
    ],
)
def test_commands_name_apps(text, apps):
    assert list(apps_in_commands(text)) == apps


@pytest.mark.parametrize("spec", ["main:queue", "main.queue", "main", "run.queue"])
def test_the_worker_command_reveals_an_app_from_a_library(spec):
    files = {**FROM_LIBRARY, "run.py": "from main import queue\n"}
    run = convert({**files, "Procfile": f"worker: celery -A {spec} worker\n"})
    (task,) = run.result.plan.tasks
    assert (task.state, run.result.plan.app) == (TaskState.READY, "main.py")
    assert '@queue.engine.task(name="pack")' in run.files["jobs.py"]
    assert "does not come from a Celery(...) call" in run.files["main.py"]
    assert not run.result.plan.finished


def test_the_flask_app_in_the_same_module_is_not_taken():
    main = (
        "from flask import Flask\nfrom kit import Ext\n\napp = Flask()\nqueue = Ext(app).celery\n"
    )
    main = main.replace("queue = Ext(app).celery", "ext = Ext(app)\nqueue = ext.celery")
    run = convert({"main.py": main, "jobs.py": TASKS, "Procfile": "w: celery -A main worker\n"})
    assert "@queue.engine.task" in run.files["jobs.py"]
    assert [each.line for each in run.result.plan.blockers if each.rule == "TMQ100"] == [6]


def test_an_option_or_a_setting_names_the_app(tmp_path, monkeypatch):
    assert len(plan_of(FROM_LIBRARY, tmp_path, monkeypatch, "-A", "main:queue")["tasks"]) == 1
    setting = {"pyproject.toml": '[tool.taskmq-migrate]\napp = "main"\n'}
    assert len(plan_of(setting, tmp_path, monkeypatch)["tasks"]) == 1
    for wrong in ("main:other", "mian"):
        with pytest.raises(Refused, match=f"--app {wrong}: the project has no such app"):
            plan_of({}, tmp_path, monkeypatch, "--app", wrong)


@pytest.mark.parametrize(
    ("code", "outcome"),
    [
        ("from housekit import queue\n@queue.task()\ndef pack(): ...", "reported"),
        ("def setup(celery):\n    @celery.task\n    def pack(): ...", "reported"),
        ("def job(f):\n    return registry()['celery'].task(f)", "reported"),
        ("def setup(celery):\n    @celery.task(bind=True)\n    def pack(self): ...", "marked"),
        ("from huey import queue\n@queue.task()\ndef pack(): ...", ""),
    ],
)
def test_an_untraced_task_decorator_is_no_task_and_blocks_only_with_celerys_options(code, outcome):
    run = convert({**PROJECT, "other.py": f"{code}\n"})
    assert "".join(n.status.value for n in run.result.findings if n.rule == "TMQ124") == outcome
    assert "other.py" not in {each.path for each in run.result.plan.tasks}
    assert run.result.plan.finished is (outcome != "marked")


SUBCLASS = """from celery import Celery


class Queue(Celery):
    def METHOD(self, *args, **options):
        return super().task(*args, queue="slow", **options)


queue = Queue(broker="redis://db")
"""


def test_a_decorator_of_the_projects_own_app_class_keeps_its_tasks():
    method = "nightly"
    jobs = TASKS.replace(".task", f".{method}")
    run = convert({"main.py": SUBCLASS.replace("METHOD", method), "jobs.py": jobs})
    assert [each.state for each in run.result.plan.tasks] == [TaskState.BLOCKED]
    assert f"@queue.{method}(" in run.files["jobs.py"]
    assert run.result.plan.app == "main.py"


@pytest.mark.parametrize(
    "main",
    [
        "def make(web):\n    made = Celery()\n    return made\n\n\nqueue = make(1)",
        'def make():\n    return web().extensions["celery"]\n\n\nqueue = make()',
        'queue = web().extensions["celery"]',
        "from celery import current_app as queue",
    ],
)
def test_an_app_from_a_factory_is_followed(main):
    run = convert({"main.py": f"from celery import Celery\n\n{main}\n", "jobs.py": TASKS})
    assert [each.state for each in run.result.plan.tasks] == [TaskState.READY]


def test_a_factory_that_returns_the_imported_app_does_not_hold_the_last_step():
    run = "from main import app\n\n\ndef ready():\n    return app\n\n\nworker = ready()\n"
    files = {**PROJECT, "run.py": run, "Procfile": "w: celery -A run.worker worker\n"}
    assert convert(files).result.plan.finished


@pytest.mark.parametrize("package", ["democracy", "lab_testing", "shop_example", "demo", "testapp"])
def test_a_package_name_does_not_make_the_app_a_sample(package):
    files = {f"{package}/celery.py": APP, f"{package}/__init__.py": "", "jobs.py": JOBS}
    run = convert({**files, "Procfile": f"w: celery -A {package} worker\n"})
    assert run.result.plan.finished


def test_a_project_inside_a_folder_called_demo_has_its_own_app():
    assert convert({"demo/main.py": APP, "demo/jobs.py": JOBS}).result.plan.finished


def test_the_example_project_of_a_reusable_package_is_a_sample():
    files = {"example/main.py": APP, "example/Procfile": PROJECT["Procfile"], "jobs.py": JOBS}
    assert convert(files).result.plan.app is None


@pytest.mark.parametrize(
    "code",
    [
        'def dispatch(action):\n    check(action)\n    return action == "send"\n',
        'dispatch("send")\ndispatch("jobs.send")\n',
        'ACTION = "send"\nclient.patch("send")\n',
        'patch("other.name", "send")\npatch.object(box, "mode", "send")\n',
        'patch("commands.send.client")\n',
        'patch("mail.send.retry")\n',
    ],
)
def test_a_string_that_does_not_name_the_task_is_not_a_mock(code):
    others = {"commands/send.py": "client = 1\n", "mail.py": "import jobs\ndef send(): jobs.send\n"}
    others["mail.py"] = "import jobs\n\n\ndef send():\n    jobs.send.delay(1)\n"
    assert convert({**PROJECT, **others, "other.py": code}).result.plan.finished


def test_plan_lists_every_blocker_in_one_run(tmp_path, monkeypatch):
    files = {
        **PROJECT,
        "jobs.py": JOBS.replace("bind=True", 'bind=True, exchange="a", routing_key="b"'),
        "other.py": "from celery import bootsteps\nfrom jobs import send\n"
        "bootsteps.Step, send.app, send.Request\n",
        "test_web.py": "from unittest.mock import patch\n\n\n"
        '@patch("jobs.send.apply_async")\ndef test_it(sent):\n    check(sent)\n',
    }
    plan = plan_of(files, tmp_path, monkeypatch)
    messages = [each["message"] for each in plan["blockers"]]
    for option in ("exchange:", "routing_key:", "celery.bootsteps:", "Request:"):
        assert any(each.startswith(option) for each in messages)
    assert "test_web.py" not in {each["path"] for each in plan["blockers"]}
    fixed = plan_of({"jobs.py": JOBS, "other.py": ""}, tmp_path, monkeypatch)
    assert fixed["blockers"] == []
