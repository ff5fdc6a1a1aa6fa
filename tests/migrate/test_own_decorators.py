"""Tasks that a project makes with its own decorators, or without a decorator, are all found."""

import os
import sys

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import convert
from tests.migrate.tools import one_line

from taskmq_migrate.planning.plan import TaskState

pytestmark = pytest.mark.system

APP = 'from celery import Celery\n\napp = Celery("shop", broker="redis://db", include=["jobs"])\n'
HEAD = """from functools import partial, wraps

from celery import shared_task

from main import app

"""
HOLD = {"hold.py": "from celery import bootsteps\nbootsteps.Step\n"}
"""Keeps the app a Celery app."""
INNER = """
def job(label="", **options):
    def decorate(function):
        @wraps(function)
        def inner(*args, **kwargs):
            return [label, function(*args, **kwargs)]

        return app.task(queue="slow", soft_time_limit=9, **options)(inner)

    return decorate
"""
CONVERTIBLE = {
    "preset": ('job = shared_task(queue="slow", soft_time_limit=9)', "@job"),
    "partial": ('job = partial(app.task, queue="slow")', "@job(soft_time_limit=9)"),
    "alias": ("job = app.task", '@job(queue="slow", soft_time_limit=9)'),
    "no arguments": (
        'def job(function):\n    return app.task(queue="slow", soft_time_limit=9)(function)',
        "@job",
    ),
    "passes all on": (
        'def job(*args, **kwargs):\n    kwargs.setdefault("soft_time_limit", 9)\n'
        "    return shared_task(*args, **kwargs)",
        '@job(queue="slow")',
    ),
    "own parameter": (
        'def job(lane, limit=9):\n    """Doc."""\n'
        "    return app.task(queue=lane, soft_time_limit=limit)",
        '@job("slow")',
    ),
    "with or without a call": (
        "def job(function=None, **options):\n    def decorate(body):\n"
        '        return app.task(queue="slow", **options)(body)\n\n'
        "    return decorate(function) if function else decorate",
        "@job(soft_time_limit=9)",
    ),
    "inner function": (INNER, "@job()"),
    "decorated inner function": (
        'def job(function):\n    @shared_task(queue="slow", soft_time_limit=9)\n'
        "    @wraps(function)\n    def inner(*args):\n        return function(*args)\n\n"
        "    return inner",
        "@job",
    ),
}
SHOW = """
import sys
import main, jobs
if type(main.app).__name__ == "Celery":
    main.app.conf.task_always_eager = True
    task = main.app.tasks["jobs.pack"]
    print(task.queue, task.soft_time_limit, jobs.pack.delay(2).get())
else:
    main.app.load()
    print(jobs.pack.policy.queue, int(jobs.pack.policy.timeout), jobs.pack(2))
"""


def module(code):
    head = HEAD if "shared_task" in code else HEAD.replace("from celery import shared_task\n\n", "")
    return f"{head}{code}\n"


def project(definition, decorator, more=""):
    jobs = f"from own import job\n\n\n{decorator}\ndef pack(box):\n    return box * 2\n{more}"
    return {"main.py": APP, "own.py": module(definition), "jobs.py": jobs}


def states(run):
    return {each.name: each.state for each in run.result.plan.tasks}


def output(files, folder):
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
    environ = {**os.environ, "CELERY_BROKER_URL": "memory://"}
    command = [sys.executable, "-c", SHOW]
    done = run_command(command, cwd=folder, env=environ, preload="taskmq")
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


@pytest.mark.parametrize("form", CONVERTIBLE)
def test_a_decorator_is_converted_with_its_task(form):
    run = convert(project(*CONVERTIBLE[form]))
    assert states(run) == {"jobs.pack": TaskState.READY}
    assert run.result.plan.finished
    text = run.files["own.py"] + run.files["jobs.py"]
    assert "soft_time_limit" not in text
    assert ".engine" not in text
    assert "timeout" in text


@pytest.mark.parametrize(
    ("form", "result"), [("partial", "4"), ("inner function", "['', 4]"), ("preset", "4")]
)
def test_a_converted_task_keeps_its_name_options_and_result(form, result, tmp_path):
    early = convert({**project(*CONVERTIBLE[form]), **HOLD}).files
    assert "convert=False" in early["own.py"]
    assert output(early, tmp_path / "early") == f"slow 9 {result}"
    del early["hold.py"]
    assert output(convert(early).files, tmp_path / "late") == f"slow 9 {result}"


def test_naming_one_file_converts_the_definition_and_the_other_tasks_too():
    files = project(INNER, '@job("a", max_retries=2)')
    files["more.py"] = files["jobs.py"]
    run = convert(files, "jobs.py")
    assert "app.engine.task(" in run.files["own.py"]
    assert '@job("a", retry=celery_retry(max_attempts=3' in one_line(run.files["more.py"])
    assert run.files["main.py"] == APP


STUCK = "\n\n{}\ndef stuck(box): ...\n\n\napp.register_task(stuck)\n"


@pytest.mark.parametrize("form", [each for each in CONVERTIBLE if "inner" not in each])
def test_options_are_written_out_if_another_task_stays_on_celery(form):
    definition, decorator = CONVERTIBLE[form]
    files = project(definition, decorator, STUCK.format(decorator))
    run = convert(files | HOLD)
    assert states(run) == {"jobs.pack": TaskState.READY, "jobs.stuck": TaskState.WITH_APP}
    native, _, kept = run.files["jobs.py"].partition("def pack")
    assert 'queue="slow"' in native
    assert "timeout=9" in native
    assert f"{decorator}\ndef stuck" in kept


def test_a_decorator_with_code_of_its_own_waits_for_all_of_its_tasks():
    files = project(INNER, "@job()", STUCK.format("@job()"))
    run = convert(files, "jobs.py")
    assert set(states(run).values()) == {TaskState.WITH_APP}
    assert run.files["own.py"] == files["own.py"]


def test_written_out_options_get_their_imports():
    definition = (
        "import socket\nfrom errors import Busy\n\nLIMIT = 7\n"
        "job = partial(app.task, bind=True, autoretry_for=(Busy, socket.error), max_retries=LIMIT)"
    )
    files = project(definition, "@job(default_retry_delay=2)")
    text = one_line(convert(files).files["jobs.py"])
    assert "retry_on=(Busy, socket.error)" in text
    for line in ("import socket", "from errors import Busy", "from main import app"):
        assert f"{line}\n" in text
    assert "from own import LIMIT\n" in text


def test_a_package_without_an_app_keeps_the_decorator_that_others_may_use():
    files = project(*CONVERTIBLE["passes all on"])
    del files["main.py"]
    run = convert(files)
    assert "return shared_task(*args, **kwargs)" in run.files["own.py"]
    assert '@task(timeout=9, queue="slow")' in run.files["jobs.py"]


@pytest.mark.parametrize(
    ("body", "decorator", "shown"),
    [
        ("made = app.task(**o)(f)\n        print(made.name)\n        return made", "", "jobs.pack"),
        ("o.update(queue='slow')\n        return app.task(**o)(f)", "", ""),
        ("o['acks_late'] = True\n        return shared_task(f, **o)", "", ""),
        ("return app.task(max_retries=o.pop('tries') - 1, **o)(f)", "tries=3, ", ""),
        ('print(end="")\n        return app.task(**o)(f)', "timeout=3, ", ""),
    ],
)
def test_any_other_decorator_passes_celerys_options_on(body, decorator, shown, tmp_path):
    definition = f"def job(**o):\n    def decorate(f):\n        {body}\n\n    return decorate"
    files = project(definition, f'@job({decorator}queue="slow", soft_time_limit=9)')
    run = convert(files)
    assert states(run) == {"jobs.pack": TaskState.READY}
    assert run.files["jobs.py"] == files["jobs.py"]
    assert "celery=" in run.files["own.py"]
    assert not run.result.plan.finished
    assert output(run.files, tmp_path / "run") == f"{shown}\nslow 9 4".strip()


RETRYING = """
class job:
    def __init__(self, *args, **options):
        self.args, self.options = args, options

    def __call__(self, function):
        @wraps(function)
        def inner(box):
            if not made.request.retries:
                raise made.retry(countdown=0)
            return function(box)

        made = shared_task(*self.args, **self.options)(inner)
        return made
"""


def test_a_decorator_that_is_a_class_passes_celerys_options_on(tmp_path):
    run = convert(project(RETRYING, '@job(queue="slow", soft_time_limit=9)'))
    assert states(run) == {"jobs.pack": TaskState.READY}
    assert "task(*self.args, celery=self.options, convert=False)(inner)" in run.files["own.py"]
    assert not run.result.plan.finished
    assert output(run.files, tmp_path / "run") == "slow 9 4"


@pytest.mark.parametrize(
    ("definition", "decorator"),
    [
        (
            "class Jobs:\n    def add(self, **o):\n        return app.task(**o)\n\n\njob = Jobs()",
            "@job.add()",
        ),
        ("def job():\n    make = app.task\n    return make(time_limit=3)", "@job()"),
        ("def job(f):\n    make = partial(app.task, f)\n    return make(time_limit=3)", "@job"),
    ],
)
def test_a_decorator_that_cannot_be_converted_holds_the_last_step(definition, decorator):
    files = project(definition, decorator)
    run = convert(files)
    assert states(run) == {"jobs.pack": TaskState.BLOCKED}
    assert "TODO(taskmq-migrate" in run.files["jobs.py"]
    for name, text in run.files.items():
        code = [each for each in text.splitlines() if "TODO(taskmq-migrate" not in each]
        assert code == files[name].splitlines()


@pytest.mark.parametrize(
    "body",
    [
        "return app.task(**{**DEFAULTS, **options})",
        "merged = {**DEFAULTS, **options}\n    return app.task(**merged)",
        "if function is None:\n        return partial(job, **options)\n"
        '    options.setdefault("ignore_result", True)\n'
        '    options.setdefault("time_limit", 1)\n    return app.task(**options)(function)',
    ],
)
def test_a_tasks_option_replaces_the_decorators_default(body):
    defaults = 'DEFAULTS = {"ignore_result": True, "time_limit": 1}\n'
    definition = f"{defaults}def job(function=None, **options):\n    {body}"
    run = convert(project(definition, "@job(time_limit=3)"))
    assert "@app.engine.task(store_result=False, hard_timeout=3)" in run.files["jobs.py"]


def test_a_decorator_that_calls_another_is_written_out():
    definition = (
        'def base(**o):\n    return app.task(queue="slow", **o)\n\n\n'
        "def job(**o):\n    return base(soft_time_limit=9, **o)"
    )
    run = convert(project(definition, "@job()"))
    assert '@app.engine.task(queue="slow", timeout=9)' in run.files["jobs.py"]
    assert "remove it once its tasks are native" in run.files["own.py"]
    assert not run.result.plan.finished


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("class Pack(app.Task):\n    def run(self): ...\n\n\napp.register_task(Pack())", "Pack"),
        ("class Pack(app.Task):\n    def run(self): ...\n\n\napp.tasks.register(Pack)", "Pack"),
        ("@app.register_task\nclass Pack(app.Task):\n    def run(self): ...", "Pack"),
    ],
)
def test_a_task_class_is_counted_and_marked(code, name):
    run = convert({"main.py": APP, "jobs.py": module(code)})
    assert states(run) == {f"jobs.{name}": TaskState.BLOCKED}
    assert "TODO(taskmq-migrate" in run.files["jobs.py"]
    assert "Celery(" in run.files["main.py"]


@pytest.mark.parametrize("head", ["def setup():", "class Box:\n    @staticmethod"])
def test_a_nested_task_is_converted(head):
    run = convert(
        {"main.py": APP, "jobs.py": module(f"{head}\n    @app.task\n    def pack(): ...")}
    )
    assert states(run) == {"jobs.pack": TaskState.READY}
    assert run.result.plan.finished
    assert 'name=f"{__name__}.pack"' in run.files["jobs.py"]


@pytest.mark.parametrize(
    "call",
    [
        'app.task(Box.pack, queue="slow", soft_time_limit=9)',
        'shared_task(queue="slow", soft_time_limit=9)(Box.pack)',
    ],
)
def test_a_task_that_a_call_makes_is_native_until_the_last_step(call, tmp_path):
    jobs = module(f"class Box:\n    def pack(box):\n        return box * 2\n\n\npack = {call}")
    run = convert({"main.py": APP, "jobs.py": jobs})
    assert states(run) == {"jobs.pack": TaskState.READY}
    assert "celery={" in run.files["jobs.py"]
    assert not run.result.plan.finished
    assert output(run.files, tmp_path / "run") == "slow 9 4"


@pytest.mark.parametrize(
    "use",
    [
        "register(app.task)",
        "MAKERS = [app.task]",
        "class Jobs:\n    make = app.task",
        "app.task = x",
    ],
)
def test_any_other_use_of_the_decorator_holds_the_last_step(use):
    jobs = "from celery import shared_task\n\n\n@shared_task\ndef pack(): ...\n"
    run = convert({"main.py": APP, "jobs.py": jobs, "other.py": f"from main import app\n{use}\n"})
    assert [(each.path, each.rule) for each in run.result.plan.blockers] == [("other.py", "TMQ124")]


def test_a_decorator_that_merely_creates_the_app_makes_no_task():
    files = {
        "main.py": APP
        + "\n\ndef create(name):\n    @app.task\n    def ping(): ...\n\n    return app\n",
        "views.py": "from main import create\n\n\ndef with_app(view):\n    made = create(view)\n"
        "    return view\n\n\n@with_app\ndef home(): ...\n",
    }
    assert [*states(convert(files))] == ["main.ping"]


@pytest.mark.parametrize("names", ["celery", "celery, other"])
def test_the_import_that_creates_the_app_stays(names):
    files = {
        "shop/__init__.py": "other = 1\n",
        "shop/celery.py": f"from celery import shared_task\n{APP}job = shared_task\n",
        "shop/jobs.py": f"from shop import {names}\n\n\n@celery.job\ndef pack(): other\n",
    }
    text = convert(files).files["shop/jobs.py"]
    assert "@task\n" in text
    assert f"from shop import {names}" in text


@pytest.mark.parametrize(
    ("head", "maker"),
    [("from celery import shared_task", "shared_task"), ("import celery", "celery.shared_task")],
)
def test_a_written_out_decorator_keeps_the_import_that_another_task_releases(head, maker):
    files = {
        "main.py": 'from celery import Celery\napp = Celery(broker="redis://db")\n',
        "own.py": "from celery import shared_task\ndef stubborn(**more):\n"
        "    return shared_task(autoretry_for=(KeyError,), **more)\n",
        "jobs.py": f"{head}\nfrom own import stubborn\n@{maker}\ndef a(): ...\n"
        "@stubborn(max_retries=1)\ndef b(): ...\n",
    }
    text = convert(files).files["jobs.py"]
    assert "shared_task" not in text
    assert "max_attempts=2" in text
