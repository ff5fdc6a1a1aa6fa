"""The last step converts the tests' patches together with the calls that they catch."""

import subprocess
import sys

import pytest
from tests.migrate.test_plan import APP, convert
from tests.migrate.tools import migrate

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


@pytest.mark.parametrize("call", ["send.delay(1)", "send.apply_async((1,), countdown=5)"])
def test_a_converted_patch_catches_the_converted_call(call, tmp_path):
    run = convert(project(call))
    assert run.result.plan.finished
    for name, text in run.files.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "unittest", "test_web"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "Ran 1 test" in done.stderr


@pytest.mark.parametrize(
    ("call", "tests"),
    [
        ("send.delay(1)", TESTS.replace("sent.assert_called_once()", "sent.call_args[0]")),
        ("send.delay(1)", TESTS.replace(TARGET, f"{TARGET}, side_effect=print")),
        ("send.delay(1)", TESTS.replace("web.send.", "elsewhere.send.")),
        (
            "send.delay(1)",
            f"def test_it():\n    with patch({TARGET}) as sent:\n        see(sent)\n",
        ),
        ("send.delay(1); send.apply_async((2,))", TESTS),
        ("send.apply_async((1,), task_id='a')", TESTS),
    ],
)
def test_any_other_patch_is_marked_and_keeps_the_app(call, tests):
    run = convert(project(call, tests))
    assert not run.result.plan.finished
    assert run.files["test_web.py"].count("TODO(taskmq-migrate") == 1
    assert 'send.apply_async"' in run.files["test_web.py"]


@pytest.mark.parametrize(
    "target", ['patch.object(settings, "{}"', 'patch("django.conf.settings.{}"']
)
def test_a_patched_eager_setting_becomes_an_override(target):
    patch = target.format("CELERY_TASK_ALWAYS_EAGER")
    files = {
        "main.py": f'{APP}app.config_from_object("django.conf:settings", namespace="CELERY")\n',
        "test_it.py": f"from django.conf import settings\n@{patch}, True)\ndef test_it(): ...\n",
    }
    text = migrate(files, to="native", only=("TMQ170",)).files["test_it.py"]
    assert "from django.test import override_settings\n" in text
    assert "@override_settings(CELERY_TASK_ALWAYS_EAGER=True)\n" in text
