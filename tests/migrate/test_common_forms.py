"""Forms that many projects have reach the last step unaided, and do the same afterwards."""

import sys

import pytest
from tests.launcher import run_command
from tests.migrate.tools import migrate

MAIN = """import functools
import logging

from celery import Celery

app = Celery("shop", broker="redis://127.0.0.1:1")
app.conf.task_always_eager = True
"""
OPTIONAL_ARGUMENTS = """
def named(function=None, prefix=""):
    def decorate(body):
        @functools.wraps(body)
        def wrapper(self):
            return prefix + self.name + body(self)

        return wrapper

    return decorate(function) if function else decorate

@app.task(bind=True, name="a")
@named
def job(self):
    return "b"

print(job.delay().get())
"""
SHOWN_AND_READ = """
@app.task(bind=True)
def job(self):
    logging.debug("%r in %s", self.request, app)
    return getattr(self.request, "id", None)

handle = job.delay()
print(handle.get(disable_sync_subtasks=False) == handle.id)
"""
AFTER_RETURN = """
from celery import Task

class Shown(Task):
    def after_return(self, status, retval, task_id, args, kwargs, einfo):
        print(status, f"{status}!", status in ["FAILURE"], *args)

@app.task(base=Shown, autoretry_for=(ZeroDivisionError,), max_retries=1)
def job(by):
    return 1 / by

job.delay(0)
job.delay(1)
"""


def converted(code):
    run = migrate({"main.py": MAIN + code}, to="native", planned=True)
    assert run.result.plan.finished, run.text
    return run.text


@pytest.mark.system
@pytest.mark.parametrize(
    ("code", "output"),
    [
        (OPTIONAL_ARGUMENTS, "ab"),
        (SHOWN_AND_READ, "True"),
        (AFTER_RETURN, "FAILURE FAILURE! True 0\nSUCCESS SUCCESS! False 1"),
    ],
    ids=["decorator", "request", "after_return"],
)
def test_a_form_runs_after_the_last_step(code, output):
    done = run_command([sys.executable, "-c", converted(code)], check=True, preload="taskmq")
    assert done.stdout.strip() == output


@pytest.mark.parametrize(
    ("rate", "native"), [("2", '"2/s"'), ("0.5", '"30/m"'), ('"3"', '"3/s"'), ("RATE", "RATE")]
)
def test_a_rate_may_be_a_number_or_a_constant(rate, native):
    text = converted(f'RATE = "5/m"\n\n@app.task(rate_limit={rate})\ndef job(): ...\n')
    assert f'rate_limit={native}, rate_scope="worker"' in text


DEFAULT_WRAPPER = """
def init():
    class Wrapped(app.Task):
        def __call__(self, *args):
            return -self.run(*args)

    app.Task = Wrapped

init()

@app.task(bind=True)
def job(self, number):
    return number

print(job.run(1), job(2), job.delay(3).get())
"""


@pytest.mark.system
def test_run_still_skips_the_wrapper_of_the_default_task_class():
    command = [sys.executable, "-c", converted(DEFAULT_WRAPPER)]
    assert run_command(command, check=True, preload="taskmq").stdout.strip() == "1 -2 -3"


HANDLE = "@app.task\ndef job(): ...\n\na = job.delay()\n"


@pytest.mark.system
def test_handles_are_compared_by_id():
    code = HANDLE + "b = app.AsyncResult(a.id)\nprint(a == b, a != b, a == job.delay(), a.state)\n"
    done = run_command([sys.executable, "-c", converted(code)], check=True, preload="taskmq")
    assert done.stdout.strip() == "True False False SUCCESS"


def test_scattered_imports_of_one_module_are_not_taken_for_a_style():
    main = f"from celery import signals\nfrom os import sep\n{MAIN}{HANDLE}"
    main += "@signals.beat_init.connect\ndef init(**kwargs): ...\n"
    run = migrate({"main.py": main}, to="native", planned=True)
    assert "from taskmq.compat import ConvertedApp, worker_signals\n" in run.text


def test_an_unused_import_of_the_app_class_is_removed_from_a_package():
    files = {"main.py": f"{MAIN}@app.task\ndef job(): ...\n"}
    files["web/__init__.py"] = "from celery import Celery\n"
    assert migrate(files, to="native", planned=True).files["web/__init__.py"] == ""


def test_a_class_may_name_json_as_its_serializer():
    base = 'from celery import Task\n\nclass Base(Task):\n    serializer = "json"\n    own = 1\n'
    assert "serializer" not in converted(f"{base}\n@app.task(base=Base)\ndef job(): ...\n")
