"""A task is converted only if the way that the project uses it keeps working."""

import pytest
from click.testing import CliRunner
from tests.migrate.test_plan import APP, CALLER, JOBS, PROJECT, convert

import taskmq
from celery._bridge.native.celery_methods import CeleryMethods
from taskmq_migrate.cli.main import cli
from taskmq_migrate.planning.decisions import FORWARDED
from taskmq_migrate.planning.uses import SIGNATURE_ONLY
from taskmq_migrate.problems import Refused

KEPT_APP = f'{APP}app.conf.beat_scheduler = "own:Scheduler"\n'
OF_APP = "from main import app\n\n\n@app.task\ndef send(to): ...\n"
PATCH = 'patch("jobs.send.apply_async")'


def is_native(run):
    return "@task" in run.files["jobs.py"] or "@app.engine.task" in run.files["jobs.py"]


def test_no_forwarded_attribute_is_hidden_by_a_native_one():
    hidden = {*dir(taskmq.Task)} - {*vars(CeleryMethods)}
    assert not (FORWARDED | SIGNATURE_ONLY) & hidden


def test_with_two_apps_a_task_of_one_of_them_is_converted():
    run = convert({"main.py": APP, "sending.py": APP, "jobs.py": OF_APP})
    assert is_native(run)
    assert "TODO" not in run.files["jobs.py"]
    assert "several Celery apps" in run.files["main.py"]


def test_with_two_apps_a_shared_task_is_converted():
    assert is_native(convert({"main.py": APP, "sending.py": APP, "jobs.py": JOBS}))


@pytest.mark.parametrize(
    ("imported", "kept"),
    [
        ("from shop.main import shop_task", "import shop.main  # noqa: F401"),
        ("from .main import shop_task", "from .main import shop_task  # noqa: F401"),
    ],
)
def test_the_import_that_creates_the_app_stays(imported, kept):
    main = f"from celery import shared_task\n{KEPT_APP}shop_task = shared_task\n"
    jobs = f"{imported}\n\n\n@shop_task\ndef send(): ...\n"
    run = convert({"shop/__init__.py": "", "shop/main.py": main, "shop/jobs.py": jobs})
    assert kept in run.files["shop/jobs.py"]
    assert "@task\n" in run.files["shop/jobs.py"]


@pytest.mark.parametrize(
    "setup",
    [
        "from base import Base\napp = Celery(task_cls=Base)\n",
        'app = Celery(task_cls="base:Base")\n',
        'app = Celery(task_cls="vendor.tasks:Base")\n',
        "app = Celery()\ndef install():\n    class Local(app.Task):\n"
        "        def delay(self): ...\n    app.Task = Local\n",
    ],
)
def test_calls_stay_if_the_default_task_class_may_change_their_arguments(setup):
    files = {
        "main.py": f"from celery import Celery\n{setup}",
        "base.py": "import celery\nfrom mixin import Mixin\nclass Base(Mixin, celery.Task): ...\n",
        "mixin.py": "class Mixin:\n    def apply_async(self): ...\n",
    }
    run = convert({**PROJECT, **files}, "jobs.py", "web.py")
    assert is_native(run)
    assert run.files["web.py"] == CALLER


@pytest.mark.parametrize(("base", "is_converted"), [("Plain", True), ("Patient", False)])
def test_only_the_default_task_class_has_a_say_in_retries(base, is_converted):
    classes = "class Plain(Task): ...\nclass Patient(Task):\n    max_retries = 9\n"
    main = f"from celery import Celery, Task\n{classes}app = Celery(task_cls={base})\n"
    assert is_native(convert({**PROJECT, "main.py": main})) == is_converted


@pytest.mark.parametrize(
    ("use", "is_converted"),
    [
        ("start(send)", True),
        ("relay(1, work=send)", True),
        ("functools.partial(send, 1)", True),
        ("for each in (send, send):\n        each.delay(1)", True),
        ("assert calls[0] == send", True),
        ("Mock(wraps=send)", True),
        ("describe(send)", False),
        ("start(*calls, send)", False),
        ("unknown(send)", False),
        ("if calls is send:\n        pass", False),
        ("return send", False),
        ("send.signature((1,))", True),
    ],
)
def test_a_task_that_is_passed_on_is_followed(use, is_converted):
    helpers = (
        "def start(work):\n    work()\n\n"
        "def relay(count, *, work):\n    relay(count - 1, work=work)\n    start(work)\n\n"
        "def describe(work):\n    return work.request\n"
    )
    head = "import functools\nfrom helpers import describe, relay, start\nfrom jobs import send\n"
    files = {"helpers.py": helpers, "web.py": f"{head}def view(calls):\n    {use}\n"}
    assert is_native(convert({**PROJECT, **files}, "jobs.py")) == is_converted


@pytest.mark.parametrize(("method", "is_finished"), [("delay", True), ("s", False)])
def test_the_last_step_depends_on_what_the_receiver_uses(method, is_finished):
    web = f"from jobs import send\ndef start(work):\n    work.{method}(1)\nstart(send)\n"
    assert convert({**PROJECT, "web.py": web}).result.plan.finished == is_finished


def test_a_task_with_nested_patches_is_converted():
    tests = f"@{PATCH}\ndef test_a(m):\n    with {PATCH}:\n        a()\n"
    assert is_native(convert({**PROJECT, "test_it.py": tests}))


@pytest.mark.parametrize(("main", "is_marked"), [(KEPT_APP, False), (APP, True)])
def test_tests_get_markers_once_nothing_else_blocks_the_last_step(main, is_marked):
    tests = f"@{PATCH}\ndef test_a(sent):\n    inspect(sent)\n"
    run = convert({**PROJECT, "main.py": main, "tests/test_it.py": tests})
    assert (run.files["tests/test_it.py"] != tests) == is_marked
    assert "tests/test_it.py" in {each.path for each in run.result.plan.blockers}


def test_the_plan_groups_findings_and_starts_with_the_largest_gain(tmp_path, monkeypatch):
    options = ["exchange", *["routing_key"] * 5]
    jobs = "".join(f"@app.task({name}='x')\ndef t{n}(): ...\n" for n, name in enumerate(options))
    (tmp_path / "main.py").write_text(APP + jobs)
    monkeypatch.chdir(tmp_path)
    shown = CliRunner().invoke(cli, ["plan"]).output
    assert shown.splitlines()[3].startswith("  5 tasks: routing_key")
    assert shown.count("routing_key") == 1
    assert "t3 (main.py:10) and 2 more" in shown


@pytest.mark.parametrize(
    ("jobs", "reason"),
    [
        ("", "no function has @shared_task"),
        ("from vendor import celery\n@celery.task\ndef send(): ...\n", "@celery.task at jobs.py:2"),
    ],
)
def test_a_project_without_tasks_is_refused(jobs, reason):
    with pytest.raises(Refused, match=reason):
        convert({"main.py": APP, "jobs.py": jobs})


def test_a_project_that_only_sends_tasks_is_converted():
    assert convert({"main.py": f'{APP}app.send_task("send")\n'}).result.plan.finished
