"""`verify` compares two versions of an app; `apply --verify` reverts the steps that fail."""

import json
import select
import socket
import subprocess
import sys

import pytest
from tests.migrate.test_commands import NEW, OLD, Call

from taskmq_migrate.verification.apps import locate_app
from taskmq_migrate.verification.trees import working_tree

pytestmark = pytest.mark.system

CELERY = """
from celery import Celery
from celery.schedules import crontab

app = Celery("shop", broker="{broker}", backend="{broker}")
app.conf.update(timezone="Europe/Paris", task_acks_late=True, task_routes={{"send": "mail"}})
app.conf.beat_schedule = {{
    "monthly": {{"task": "send", "schedule": crontab(0, 9, day_of_month="1-7", day_of_week="mon")}},
    "often": {{"task": "plain", "schedule": 30, "args": [1]}},
}}

@app.task(name="plain")
def plain(n): ...
"""
CELERY_TASK = """
@app.task(name="send", autoretry_for=(OSError,), retry_backoff=2, rate_limit="1/s", time_limit=9)
def send(): ...
"""
NATIVE_TASK = """
from taskmq import Retry
retry = Retry(max_attempts=4, base=2, jitter="full", retry_on=(OSError,))

@{app}.task(name="send", retry=retry, rate_limit="60/m", rate_scope="worker", hard_timeout=9)
def send(): ...
"""
NATIVE = """
from taskmq import App, Config
from taskmq.schedule import cron, every

app = App(Config(transport="{broker}", default_queue="celery"), router={{"send": "mail"}})
app.schedule(cron("send", "0 9 1-7 * mon", tz="Europe/Paris", days="and"))
app.schedule(every("plain", seconds=30, args=[1]))

@app.task(name="plain")
def plain(n): ...
"""


@pytest.fixture
def call(tmp_path, monkeypatch):
    monkeypatch.delenv("VIRTUAL_ENV", raising=False)
    return Call(tmp_path)


@pytest.fixture
def broker():
    """The URL of a server that nothing may connect to."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield f"redis://127.0.0.1:{server.getsockname()[1]}/0"
        assert select.select([server], [], [], 0)[0] == []


def commit(call):
    identity = ["-c", "user.name=t", "-c", "user.email=t@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "Before"]):
        subprocess.run(
            ["git", *identity, *arguments], cwd=call.folder, check=True, capture_output=True
        )


@pytest.mark.parametrize(
    "after",
    [NATIVE + NATIVE_TASK.format(app="app"), CELERY + NATIVE_TASK.format(app="app.engine")],
    ids=["native app", "native task in a Celery app"],
)
def test_the_same_behaviour_has_no_differences(call, broker, after):
    call.write(".gitignore", "local.py\n")
    call.write("local.py", "")
    call.write("shop.py", "import local\n" + CELERY.format(broker=broker) + CELERY_TASK)
    commit(call)
    call.write("shop.py", after.format(broker=broker))
    assert call("verify") == 0, (call.output, call.errors)
    assert b"2 tasks and 2 schedules" in call.output


def test_an_apps_time_limits_apply_to_its_tasks(call, broker):
    limits = "app.conf.update(task_time_limit=60, task_soft_time_limit=5)\n"
    call.write("shop.py", CELERY.format(broker=broker) + limits + CELERY_TASK)
    commit(call)
    after = NATIVE.replace("Config(", "Config(task_hard_timeout=60, task_timeout=5, ")
    call.write("shop.py", after.format(broker=broker) + NATIVE_TASK.format(app="app"))
    assert call("verify") == 0, (call.output, call.errors)


def test_each_difference_is_reported(call, broker, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(call.folder / "lib"))  # as an editable install does
    call.write("lib/shop/__init__.py", CELERY.format(broker=broker) + CELERY_TASK)
    call.write("main.py", "from shop import app\n")
    call.write("Procfile", "worker: celery -A main worker\n")
    commit(call)
    after = NATIVE.format(broker=broker) + NATIVE_TASK.format(app="app")
    edits = {
        '"and"': '"or"',
        '"mail"': '"x"',
        "=4": "=3",
        "=9": '=8, ack="on_receipt"',
        "60/m": "6/m",
        'name="plain"': 'name="other"',
    }
    for old, new in edits.items():
        after = after.replace(old, new)
    call.write("lib/shop/__init__.py", after)
    assert call("verify", "--json", "--ignore", "rate_limit") == 1, call.errors
    found = {(each["name"], each["field"]): each for each in json.loads(call.output)["differences"]}
    fields = ("ack", "queue", "retry.attempts", "retry.delays", "time_limit")
    assert found.keys() == {
        ("other", "exists"),
        ("plain", "exists"),
        ("send()", "runs"),
        *(("send", each) for each in fields),
    }
    assert (found["send", "queue"]["before"], found["send", "queue"]["after"]) == ("mail", "x")


def test_without_git_the_undo_copy_is_the_old_version(call, broker):
    call.write("shop.py", CELERY.format(broker=broker))
    call.write("requirements.txt", "celery\n")
    assert call("verify") == 4
    assert "no earlier version" in call.errors
    path = call.write("shop.py", "from celery.task import task\n" + CELERY.format(broker=broker))
    call("apply", "--to", "shim")
    assert "celery.task" not in path.read_text()
    assert call("verify") == 2
    assert "cannot be imported from the undo copy" in call.errors


def test_a_command_that_already_fails_is_refused(call):
    path = call.write("a.py", OLD)
    assert call("apply", "--to", "shim", "--verify", "echo broken; exit 3") == 4
    assert "exited with 3\n    broken" in call.errors
    assert path.read_text() == OLD


def test_a_failing_step_is_reverted_and_undo_restores_the_others(call):
    paths = [call.write(f"{name}.py", OLD) for name in "abc"]
    assert call("apply", "--to", "shim", "--verify", "grep -q celery.task b.py") == 2
    assert [each.read_text() for each in paths] == [NEW, OLD, NEW]
    assert b"b.py: failed reverted" in call.output
    assert call("undo") == 0
    assert [each.read_text() for each in paths] == [OLD] * 3
    assert call("undo") == 4


def test_files_that_only_work_together_are_kept(call):
    paths = [call.write(f"{name}.py", OLD) for name in "ab"]
    assert call("apply", "--to", "shim", "--verify", "cmp a.py b.py") == 0
    assert [each.read_text() for each in paths] == [NEW, NEW]


def test_an_interrupt_leaves_the_last_good_step(call):
    paths = [call.write(f"{name}.py", OLD) for name in "abc"]
    # A test runner in the background ignores SIGINT, and its children would inherit that.
    program = (
        "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
        "from taskmq_migrate.cli.main import main; main()"
    )
    command = "grep -q celery.task b.py || { kill -INT $PPID; exec sleep 60; }"
    arguments = [sys.executable, "-c", program, "apply", "--to", "shim", "--verify", command]
    assert subprocess.run(arguments, cwd=call.folder, capture_output=True).returncode == 130
    assert [each.read_text() for each in paths] == [NEW, OLD, OLD]
    assert call("undo") == 0
    assert paths[0].read_text() == OLD


@pytest.mark.parametrize(("command", "code"), [("true", 0), ("grep -q ': celery' Procfile", 2)])
def test_the_last_native_step_is_kept_or_reverted_as_a_whole(call, command, code):
    app = 'from celery import Celery\n\napp = Celery("shop", broker="redis://127.0.0.1:1/0")\n'
    call.write("main.py", app)
    call.write("jobs.py", "from main import app\n\n\n@app.task\ndef add(x, y):\n    return x + y\n")
    call.write("Procfile", "worker: celery -A main worker\n")
    assert call("apply", "--to", "native", "--verify", command) == code, call.errors
    texts = [(call.folder / name).read_text() for name in ("main.py", "Procfile")]
    assert ["import Celery" in texts[0], "celery -A" in texts[1]] == [bool(code)] * 2
    assert call.errors.startswith("kept jobs.py")


def test_random_schedule_times_are_drawn_alike_in_both_versions(call, broker):
    draws = "import random\ndef seconds():\n    return random.randint(1, 10**6)\n"
    call.write("shop.py", draws + CELERY.format(broker=broker).replace(": 30,", ": seconds(),"))
    commit(call)
    native = NATIVE.format(broker=broker).replace("=30", "=seconds()")
    call.write("shop.py", draws + "random.random()\n" + native)
    assert call("verify") == 0, (call.output, call.errors)


def test_a_difference_that_many_tasks_share_is_printed_once(call, broker):
    tasks = "".join(f"@app.task\ndef t{n}(): ...\n" for n in range(6))
    before = CELERY.format(broker=broker) + tasks
    call.write("shop.py", before)
    commit(call)
    call.write("shop.py", before.replace("acks_late=True", "acks_late=False").replace("t5", "t6"))
    assert call("verify") == 1
    assert call.output.count(b"ack:") == 1
    assert b"6 tasks (--json names them)" in call.output
    assert b"task shop.t5\n  removed" in call.output


def test_a_converted_django_app_is_detected_without_a_worker_command(tmp_path):
    text = "from taskmq.integrations.django import DjangoApp\n\napp = DjangoApp(config)\n"
    (tmp_path / "jobs.py").write_text(text)
    assert locate_app(working_tree(tmp_path), None).name == "jobs"


RETRYING = {
    "call": "@app.task(bind=True)\ndef send(self):\n    raise self.retry(max_retries=1)\n",
    "options": '@app.task(bind=True, retry_kwargs={"max_retries": 1})\n'
    "def send(self):\n    raise self.retry(**self.retry_kwargs)\n",
    "base": "class Base(app.Task):\n    autoretry_for = (OSError,)\n    max_retries = 1\n\n\n"
    "@app.task(base=Base)\ndef send(): ...\n",
}


@pytest.mark.parametrize("kind", RETRYING)
def test_a_retry_limit_outside_the_decorator_is_no_difference(call, broker, kind):
    call.write("shop.py", CELERY.format(broker=broker) + "\n\n" + RETRYING[kind])
    call.write("steps.py", "from celery import bootsteps\nbootsteps.Step\n")  # keeps the Celery app
    commit(call)
    call("apply", "--to", "native")
    assert b"@app.task" not in (call.folder / "shop.py").read_bytes()
    assert call("verify", "--json") == 0, (call.output, call.errors)
    assert json.loads(call.output)["after"]["tasks"]["shop.send"]["retry.attempts"] == 2


def test_a_converted_app_is_detected(call):
    call.write("shop.py", "from taskmq.compat import ConvertedApp\n\napp = ConvertedApp()\n")
    assert locate_app(working_tree(call.folder), None).name == "shop"


HIDDEN_TASKS = """
from celery import Celery
import kit.tasks

app = Celery("shop", broker="{broker}")

def job(function):
    def inner():
        return function()
    return app.task(name="wrapped")(inner)

@job
def wrapped(): ...

class Pack(app.Task):
    def run(self): ...

app.register_task(Pack)

def hidden(): ...

vars(type(app))["task"](app, hidden)
"""


def test_tasks_that_the_plan_misses_are_named(call, broker, monkeypatch, tmp_path_factory):
    library = tmp_path_factory.mktemp("library") / "kit"
    library.mkdir()
    (library / "tasks.py").write_text("import celery\n@celery.shared_task\ndef mail(): ...\n")
    monkeypatch.setenv("PYTHONPATH", str(library.parent))
    call.write("shop.py", HIDDEN_TASKS.format(broker=broker))
    commit(call)
    assert call("verify") == 0
    assert call.output.decode().splitlines()[:4] == [
        "`plan` does not find these tasks. Convert them by hand before the last step:",
        "  shop.hidden (shop.py)",
        "These tasks come from installed libraries, and stay Celery tasks:",
        "  kit.tasks.mail (kit.tasks)",
    ]
