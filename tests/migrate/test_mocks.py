"""A call that a test mocks keeps its form, so the test passes unchanged after the last step."""

import os
import sys

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import APP, convert
from tests.migrate.tools import migrate

pytestmark = pytest.mark.system

TARGET = '"web.send.apply_async"'
TESTS = f"""import unittest
from unittest.mock import patch

import web


@patch("web.log")
@patch({TARGET})
class Orders(unittest.TestCase):
    @patch("web.audit")
    def test_sends(self, audit, sent, log):
        web.order()
        sent.assert_called_once()
        log.assert_called_once_with("sent")
"""


def project(call, tests=TESTS):
    return {
        "main.py": APP.replace("redis://db", "redis://127.0.0.1:1"),
        "jobs.py": "from main import app\n\n\n@app.task\ndef send(to): ...\n",
        "web.py": "from jobs import send\n\naudit = log = None\n\n\n"
        f'def order():\n    {call}\n    log("sent")\n',
        "test_web.py": tests,
    }


def passes(files, folder):
    for name, text in files.items():
        (folder / name).write_text(text)
    # No bytecode cache: it misses a rewrite that keeps the size and happens in the same second.
    environment = {**os.environ, "PYTHONDONTWRITEBYTECODE": "1"}
    command = [sys.executable, "-m", "unittest", "test_web"]
    done = run_command(command, cwd=folder, env=environment, preload="taskmq")
    assert done.returncode == 0, done.stderr
    assert "Ran 1 test" in done.stderr


@pytest.mark.parametrize(
    "call", ["send.delay(1)", "send.apply_async((1,), countdown=5)", "send.s(1).delay()"]
)
def test_a_patch_of_apply_async_still_catches_the_call(call, tmp_path):
    files = project(call)
    run = convert(files)
    assert (run.result.plan.finished, run.result.plan.todo) == (True, ())
    assert (run.files["web.py"], run.files["test_web.py"]) == (files["web.py"], TESTS)
    passes(run.files, tmp_path)


@pytest.mark.parametrize(
    ("test", "is_kept"),
    [
        ('patch(f"{MODULE}.send.apply_async")', True),
        ('patch(f"{TASK}.apply_async")', True),
        ('patch.object(\n    send,\n    "apply_async",\n)', True),
        ('task = patch("web.send").start()\ntask.apply_async.assert_called()', True),
        ("from jobs import other\nclass Fake:\n    def apply_async(self): ...", True),
        ('patch("web.other.apply_async")', False),
        ('patch("web.send.delay")', False),
        ("send.apply_async((1,))", False),
    ],
)
def test_a_call_stays_if_a_test_may_mock_it(test, is_kept):
    files = project("send.apply_async((1,))", f"{test}\n")
    files["jobs.py"] += "\n\n@app.task\ndef other(): ...\n"
    assert ("send.submit(1)" not in convert(files).files["web.py"]) == is_kept


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('patch("celery.Task.retry")', 'patch("taskmq.compat.CeleryMethods.retry")'),
        ('patch.object(Task, "delay")', 'patch.object(CeleryMethods, "delay")'),
        ('patch("celery.result.AsyncResult")', 'patch("taskmq.compat.AsyncResult")'),
        ('patch("celery.result.AsyncResult.get")', 'patch("taskmq.compat.AsyncResult.get")'),
        ('patch("celery.Celery.send_task")', 'patch("taskmq.compat.ConvertedApp.send_task")'),
    ],
)
def test_a_patch_of_celerys_own_class_gets_its_counterpart(before, after):
    tests = f"from celery import Task\n\n\ndef test_it():\n    {before}\n"
    run = convert(project("send(1)", tests))
    assert (run.result.plan.finished, run.result.plan.todo) == (True, ())
    assert after in run.files["test_web.py"]


@pytest.mark.parametrize(
    "target", ['patch.object(settings, "{}"', 'patch("django.conf.settings.{}"']
)
def test_a_patched_eager_setting_stays(target):
    patch = target.format("CELERY_TASK_ALWAYS_EAGER")
    files = {
        "main.py": f'{APP}app.config_from_object("django.conf:settings", namespace="CELERY")\n',
        "test_it.py": f"from django.conf import settings\n@{patch}, True)\ndef test_it(): ...\n",
    }
    text = migrate(files, to="native", only=("TMQ170",)).files["test_it.py"]
    assert "@patch" in text
    assert "TODO" not in text


@pytest.mark.parametrize(
    "switch",
    [
        "app.conf.task_always_eager = True; app.conf['task_eager_propagates'] = True",
        "app.conf.update(task_always_eager=True, task_eager_propagates=True)",
        "current_app.conf.update({'task_always_eager': True, 'task_eager_propagates': True})",
    ],
)
def test_an_eager_switch_in_a_test_keeps_working(switch, tmp_path):
    tests = f"""import unittest

{"from celery import current_app" if "current_app" in switch else ""}
from jobs import send
from main import app


class Orders(unittest.TestCase):
    def test_sends(self):
        before = app.conf.task_always_eager
        {switch}
        assert send.delay(1).successful()
        app.conf.task_always_eager = before
        assert not app.conf.task_always_eager
"""
    files = project("send.delay(1)", tests)
    passes(files, tmp_path)
    run = convert(files)
    assert run.result.plan.finished, run.result.plan.blockers
    passes(run.files, tmp_path)
