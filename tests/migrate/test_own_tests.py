"""A project's tests pass after the last step, or hold it back."""

import os
import sys

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import APP, PROJECT, convert

JOBS = """from datetime import date

from celery import current_task, shared_task
from main import app
from meter import Meter

SEEN = []


def undo(self, exc, task_id, args, kwargs, einfo):
    SEEN.append((self.name, args[0]))


@shared_task(bind=True)
def fetch(self, how):
    if how == "fail":
        raise self.retry(exc=OSError("down"), countdown=5)
    if how == "wait":
        self.retry(countdown=7)
    if how == "report":
        self.update_state(state="HALF", meta=1)
    return [self.request.id, self.request.retries, self.request.called_directly]


@app.task
def outer():
    try:
        fetch("fail")
    except OSError:
        return fetch("")


@shared_task(max_retries=2)
def named():
    if named.request.retries < named.max_retries:
        raise named.retry(countdown=0)
    return named.request.retries + 1


@shared_task(bind=True)
def measured(self):
    Meter(self).show()
    first = app.AsyncResult(self.request.id).state
    current_task.update_state(state="LATER", meta=2)
    return [first, app.AsyncResult(self.request.id).state]


@shared_task(on_failure=undo)
def echo(day: date):
    return day + ""


@app.task(on_failure=undo)
def keep(day: date):
    SEEN.append(day + "")


@shared_task
def send(to): ...


@shared_task
def step(to): ...


def again(task):
    if task.request.retries < task.max_retries:
        raise task.retry(countdown=0)
    return [task.request.retries, current_task.name]


@shared_task(bind=True, max_retries=2)
def helped(self):
    return again(self)


def make():
    @app.task
    def inner():
        return 1

    return inner
"""
METER = """class Meter:
    def __init__(self, task):
        self.task = task

    def show(self):
        self.task.update_state(state="SOON", meta=1)
"""
WEB = """from celery.result import AsyncResult
from jobs import echo, keep, send, step

LATER = {"countdown": 5}


def order():
    send.apply_async((1,), **LATER)


def both():
    echo.apply_async(("a",), link=keep.s())


def on_commit(callback):
    callback()


def commit():
    on_commit(step.si(3).delay)


def show(job):
    return job.status


def start():
    return show(echo.delay("a"))


def status(job_id):
    job = AsyncResult(job_id)
    return job.state, job.result
"""
TESTS = """from unittest.mock import Mock, patch

import pytest
from celery.exceptions import Retry
from celery.result import EagerResult

import jobs
import web
from jobs import fetch


def test_direct_calls():
    assert fetch("") == fetch.run("") == jobs.outer.delay().get() == [None, 0, True]
    with pytest.raises(OSError):
        fetch("fail")
    with pytest.raises(Retry):
        fetch.run("wait")


def test_pushed_request():
    fetch.push_request(id="a", retries=2)
    assert fetch.run("")[:2] == fetch("")[:2] == ["a", 2]
    fetch.pop_request()
    assert fetch("")[0] is None


@patch("jobs.fetch.retry")
def test_retry(retry):
    retry.side_effect = Retry()
    with pytest.raises(Retry):
        fetch("wait")
    retry.assert_called_once_with(countdown=7)


def test_progress():
    with patch.object(fetch, "update_state") as update:
        fetch("report")
    update.assert_called_once_with(state="HALF", meta=1)
    assert jobs.measured.delay().get() == ["SOON", "LATER"]


@pytest.fixture
def sent(monkeypatch):
    mock = Mock()
    monkeypatch.setattr(jobs.send, "apply_async", mock)
    return mock


def test_fixture(sent):
    web.order()
    sent.assert_called_once_with((1,), countdown=5)


@patch("celery.app.task.Task.delay")
def test_class(celery_app):
    web.start()
    celery_app.assert_called_once_with("a")


@patch("web.step.si")
def test_signature(si):
    web.commit()
    si.assert_called_once_with(3)


@patch("web.AsyncResult")
def test_results(handle):
    handle.return_value = Mock(state="A", result=1)
    assert web.status("x") == ("A", 1)
    handle.assert_called_once_with("x")
    assert web.start() == "SUCCESS"


def test_jobs():
    assert jobs.named.apply().get() == 3
    assert jobs.echo.delay("2020-01-02").get() == "2020-01-02"
    web.commit()
    web.both()
    jobs.keep.delay("2020-01-02")
    jobs.keep.delay(1)
    assert jobs.SEEN == ["a", "2020-01-02", ("jobs.keep", 1)]
"""
TESTS += """

@patch("web.send")
def test_whole_task(task):
    web.order()
    task.apply_async.assert_called_once_with((1,), countdown=5)


def test_chosen():
    chosen = {"echo": jobs.echo}["echo"]
    assert chosen.apply_async(kwargs={"day": "a"}, countdown=1, queue=None).get() == "a"


def test_arguments():
    with patch(f"{web.__name__}.echo.apply_async") as sent:
        web.start()
    sent.assert_called_once_with(("a",), {})


@patch("celery.app.task.Task.apply_async")
def test_any_task(sent):
    web.order()
    sent.assert_called_once_with((1,), countdown=5)


def test_helpers():
    assert jobs.helped.apply().get() == [2, "jobs.helped"]
    assert isinstance(jobs.echo.delay("a"), EagerResult)


def test_nested_task():
    assert jobs.make().name == jobs.make().name == "jobs.inner"
    assert jobs.make().delay().get() == 1
"""
MAIN = """from celery import Celery

app = Celery("shop", broker="memory://", backend="cache+memory://")
app.conf.task_always_eager = True
"""
FILES = {"main.py": MAIN, "jobs.py": JOBS, "meter.py": METER, "web.py": WEB}


def passes(files, folder):
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = run_command([sys.executable, "-m", "pytest", "-q"], cwd=folder, env=environment)
    assert "15 passed" in done.stdout, done.stdout


@pytest.mark.system
def test_common_tests_pass_at_every_step(tmp_path):
    files = {**FILES, "test_shop.py": TESTS}
    passes(files, tmp_path / "before")
    between = convert(files, "jobs.py", "web.py").files
    passes(between, tmp_path / "between")
    run = convert(between)
    plan = run.result.plan
    assert (plan.blockers, plan.finished) == ((), True)
    passes({**run.files, "celery.py": "raise ImportError\n"}, tmp_path / "after")
    assert "send.apply_async((1,), **LATER)" in run.files["web.py"]
    assert run.files["meter.py"] == METER


NEEDS_CELERY = "from celery import bootsteps\n\nbootsteps.Step\n"


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("conftest.py", NEEDS_CELERY),
        ("fixtures.py", f"import pytest\n{NEEDS_CELERY}"),
        ("test_it.py", "from jobs import send\nsend.backend.forget(1)\n"),
        ("test_it.py", "from jobs import send\nsend.apply_async((1,), link_error=handler)\n"),
        ("test_it.py", "from main import app\n@app.task(exchange='x')\ndef one(): ...\n"),
        ("test_it.py", "from celery import chain\ndef test_it():\n    patch('celery.chain')\n"),
        ("test_it.py", APP.replace("include", "loader")),
        ("test_it.py", "def test_it(celery_worker): ...\n"),
    ],
)
def test_a_test_that_cannot_be_converted_holds_the_last_step_back(path, text):
    run = convert({**PROJECT, path: text})
    assert not run.result.plan.finished
    assert {each.path for each in run.result.plan.blockers} == {path}
    assert [name for name, text in run.files.items() if "TODO(taskmq-migrate" in text] == [path]


@pytest.mark.parametrize(
    ("path", "user"),
    [
        ("shop/tests/tools.py", "from .tests import tools\n"),
        ("shop/tests/tools.py", 'HOOK = "shop.tests.tools.hook"\n'),
        ("shop/lab_tests/views.py", ""),
        ("shop/management/commands/test_mail.py", ""),
    ],
)
def test_production_code_with_the_name_of_a_test_holds_the_last_step_back(path, user):
    plan = convert({**PROJECT, path: NEEDS_CELERY, "shop/user.py": user}).result.plan
    assert {each.path for each in plan.blockers} == {path}
