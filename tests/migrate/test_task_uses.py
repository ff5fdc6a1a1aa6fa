"""A task is converted only if the way that the project uses it keeps working."""

import subprocess
import sys

import pytest
from click.testing import CliRunner
from tests.migrate.test_plan import APP, CALLER, JOBS, PROJECT, convert

import celery
import taskmq
from celery._bridge.native.celery_methods import CeleryMethods
from taskmq_migrate.cli.main import cli
from taskmq_migrate.native.taskattributes import OF_CELERY, OF_NATIVE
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
        ("functools.partial(relay, 1, work=send)", True),
        ("start(*calls, send)", False),
        ("unknown(send)", False),
        ("if calls in [send]:\n        pass", True),
        ("return send", True),
        ("calls.kinds = {'a': (send, {})}", True),
        ("unknown({'a': [send]})", False),
        ("patch('jobs.send.delay', send)", True),
        ("send.signature((1,))", True),
        ("print(send.__module__)", True),
        ("import asyncio; asyncio.to_thread(send, 1)", True),
        ("from asgiref.sync import sync_to_async; sync_to_async(send)(1)", True),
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
    assert "tests/test_it.py" in {each.path for each in run.result.plan.todo}
    assert run.result.plan.finished == is_marked


def test_the_plan_groups_findings_and_starts_with_the_largest_gain(tmp_path, monkeypatch):
    options = ["exchange", *["routing_key"] * 5]
    jobs = "".join(f"@app.task({name}='x')\ndef t{n}(): ...\n" for n, name in enumerate(options))
    (tmp_path / "main.py").write_text(APP + jobs)
    monkeypatch.chdir(tmp_path)
    shown = CliRunner().invoke(cli, ["plan"]).output
    assert shown.splitlines()[3].startswith("  5 tasks: routing_key")
    assert shown.count("routing_key") == 1
    assert "t3 (main.py:10), t4 (main.py:12), t5 (main.py:14)\n" in shown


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


@pytest.mark.parametrize(
    ("reader", "is_converted"),
    [
        ("def go(task):\n    task.apply_async()\n", True),
        ("def go(task):\n    task.app.send_task('a')\n", True),
        ("def start(task):\n    task.app.send_task('a')\n", False),
        ("import web\ndef go(task):\n    task.app.send_task('a')\n", False),
        ("def go(self):\n    self.task.app.send_task('a')\n", False),
        ("def go(each):\n    return isinstance(each, Task)\n", True),
        ("import celery.signals\ndef seen(sender):\n    return sender in View.tasks\n", False),
    ],
)
def test_a_stored_task_is_converted_unless_some_code_needs_celerys_object(reader, is_converted):
    web = "from jobs import send\nclass View:\n    tasks = {'a': send}\nstart(View)\n"
    run = convert({**PROJECT, "web.py": web, "reader.py": reader})
    assert is_native(run) == is_converted
    assert run.result.plan.finished == (is_converted and "task.app." not in reader)


@pytest.mark.parametrize(
    ("helper", "is_converted", "is_finished"),
    [
        ("print(task.name, task.request.id)", True, True),
        ("task.update_state(state='HALF', meta=n)", True, True),
        ("task.backend.forget(n)", True, False),
        ("print(task.request.retries)", False, False),
        ("task.retry()", False, False),
        ("unknown(task)", False, False),
    ],
)
@pytest.mark.parametrize("call", ["report(self, 1)", "partial(report, self)(1)"])
def test_self_is_followed_into_a_helper(call, helper, is_converted, is_finished):
    jobs = (
        "from functools import partial\nfrom celery import shared_task\n"
        f"def report(task, n):\n    {helper}\n"
        f"@shared_task(bind=True)\ndef send(self, to):\n    {call}\n"
    )
    run = convert({**PROJECT, "jobs.py": jobs})
    assert (is_native(run), run.result.plan.finished) == (is_converted, is_finished)
    assert "update_state" not in run.files["jobs.py"]


def test_a_helper_in_another_file_that_reports_progress_blocks_only_the_last_step():
    jobs = "from celery import shared_task\nfrom tools import report\n"
    jobs += "@shared_task(bind=True)\ndef send(self, to):\n    report(self)\n"
    tools = "from celery import states\ndef report(task):\n    task.update_state(state='HALF')\n"
    run = convert({**PROJECT, "jobs.py": jobs, "tools.py": tools})
    assert is_native(run)
    assert "uses its update_state" in run.files["jobs.py"]


@pytest.mark.parametrize(
    ("decorator", "first", "expected"),
    [
        ("app.task", "pass", "return app.oid"),
        ("shared_task", "pass", "return current_app.oid"),
        ("app.task", "app = 1", "return self.app.oid"),
    ],
)
def test_self_app_becomes_the_name_of_the_app(decorator, first, expected):
    jobs = f"from celery import shared_task\nfrom main import app\n@{decorator}(bind=True)\n"
    jobs += f"def send(self, to):\n    {first}\n    return self.app.oid\n"
    run = convert({**PROJECT, "jobs.py": jobs})
    assert expected in run.files["jobs.py"]
    assert is_native(run) == ("self" not in expected)


@pytest.mark.parametrize(
    ("member", "body", "is_converted"),
    [
        ("def apply_async(self, *args, **options): ...", "pass", True),
        ("def load(self): ...", "self.loaded = self.load()", True),
        ("def _load(self): ...", "self._load()", False),
        ("def check(self): ...", "self.check()", False),
        ("max_retries = 9", "raise self.retry()", False),
    ],
)
def test_a_task_is_converted_before_its_base(member, body, is_converted):
    jobs = f"from celery import Task, shared_task\nclass Base(Task):\n    {member}\n"
    jobs += f"@shared_task(base=Base, bind=True)\ndef send(self, to):\n    {body}\n"
    run = convert({**PROJECT, "main.py": KEPT_APP, "jobs.py": jobs})
    assert is_native(run) == is_converted
    assert "class Base(Task)" in run.files["jobs.py"]
    assert run.files["web.py"] == CALLER


def test_a_base_that_turns_argument_checks_off_blocks_the_last_step():
    jobs = "from celery import Task, shared_task\nclass Base(Task):\n    typing = False\n"
    run = convert({**PROJECT, "jobs.py": f"{jobs}@shared_task(base=Base)\ndef send(): ...\n"})
    assert not run.result.plan.finished
    assert "TMQ116): typing" in run.files["jobs.py"]


def test_the_attribute_names_of_both_task_classes_are_known():
    assert {name for name in dir(celery.Task) if not name.startswith("_")} <= OF_CELERY
    public = {name for name in dir(taskmq.Task) if not name.startswith("_")}
    assert public - {"options"} <= OF_NATIVE  # A task's own `options` takes its place.


@pytest.mark.parametrize(("test", "expected"), [("not ", "is not None:"), ("", "is None:")])
def test_called_directly_becomes_a_check_of_the_id(test, expected):
    jobs = JOBS.replace("self.request.retries < 2", f"{test}self.request.called_directly")
    assert (
        f"if self.request.id {expected}" in convert({**PROJECT, "jobs.py": jobs}).files["jobs.py"]
    )


HOOK = "def undo(self, exc, task_id, args, kwargs, einfo):\n    print({})\n"


@pytest.mark.parametrize(
    ("read", "more", "is_converted"),
    [("args[0], exc", "", True), ("self.backend", "", False), ("exc", "other = undo\n", False)],
)
def test_a_hook_in_the_decorator_is_converted_with_its_task(read, more, is_converted):
    jobs = f"from celery import shared_task\n{HOOK.format(read)}{more}"
    jobs += "@shared_task(on_failure=undo)\ndef send(to): ...\n"
    run = convert({**PROJECT, "jobs.py": jobs})
    assert is_native(run) == run.result.plan.finished == is_converted
    assert ("def undo(self, ctx, exc):" in run.files["jobs.py"]) == is_converted


def test_retry_options_that_the_body_reads_are_written_out():
    jobs = (
        "from celery import shared_task\nfrom celery.exceptions import MaxRetriesExceededError\n"
        '@shared_task(bind=True, retry_backoff=30, retry_kwargs={"max_retries": 5})\n'
        "def send(self, to):\n    try:\n"
        "        wait = self.retry_backoff * 2**self.request.retries\n"
        "        raise self.retry(countdown=wait, **self.retry_kwargs)\n"
        "    except MaxRetriesExceededError:\n        give_up()\n"
    )
    text = convert({**PROJECT, "jobs.py": jobs}).files["jobs.py"]
    assert "max_attempts=6" in text
    assert text.endswith(
        "    if not self.request.is_last_attempt:\n"
        "        wait = 30 * 2**(self.request.attempt - 1)\n"
        "        raise self.request.retry(delay=wait)\n    else:\n        give_up()\n"
    )


def test_retry_options_without_effect_make_no_policy():
    jobs = "from celery import shared_task\n@shared_task(retry_backoff=3)\ndef send(to): ...\n"
    assert "@task\n" in convert({**PROJECT, "jobs.py": jobs}).files["jobs.py"]


def test_a_hook_gets_the_class_of_the_error_from_the_error():
    jobs = f"from celery import shared_task\n{HOOK.format('einfo.type')}"
    jobs += "@shared_task(on_failure=undo)\ndef send(to): ...\n"
    assert "print(type(exc))" in convert({**PROJECT, "jobs.py": jobs}).files["jobs.py"]


@pytest.mark.parametrize(("option", "is_converted"), [("", True), (", acks_late=True", False)])
def test_early_acknowledgement_blocks_the_tasks_that_override_it(option, is_converted):
    jobs = JOBS.replace("bind=True", f"bind=True{option}")
    run = convert({**PROJECT, "jobs.py": jobs, "other.py": "task_acks_late = False\n"})
    assert is_native(run) == is_converted
    assert "a native app has no task_acks_late" in run.files["other.py"]


FIXTURE_TEST = "from jobs import send\n\n\ndef test_it(mock_task):\n    mock_task(send)\n"


@pytest.mark.parametrize("retries", [False, True])
def test_a_fixture_that_gets_a_task_may_mock_it(retries):
    jobs = JOBS if retries else LIMITED
    run = convert({**PROJECT, "jobs.py": jobs, "test_web.py": FIXTURE_TEST}, "jobs.py", "web.py")
    assert ("@task(" in run.files["jobs.py"]) != retries
    assert "send.apply_async(" in run.files["web.py"]
    last = convert(run.files)
    assert last.result.plan.finished
    assert "send may be mocked here" in last.files["test_web.py"]


LIMITED = """from celery import shared_task


@shared_task(soft_time_limit=3, time_limit=4, ignore_result=True)
def send(to):
    return to
"""


def test_options_and_the_function_can_be_read_from_a_converted_task(tmp_path):
    reader = (
        "import main\nfrom jobs import send\n"
        "print(send.soft_time_limit, send.time_limit, send.ignore_result, send.__wrapped__(5))\n"
    )
    run = convert({**PROJECT, "jobs.py": LIMITED, "reader.py": reader})
    assert "@task(" in run.files["jobs.py"]
    for name, text in run.files.items():
        (tmp_path / name).write_text(text)
    assert subprocess.check_output([sys.executable, "reader.py"], cwd=tmp_path) == b"3 4 True 5\n"


@pytest.mark.parametrize(("step", "is_finished"), [("send.s(1)", True), ("unknown()", False)])
def test_a_task_that_replaces_itself_is_converted_with_the_app(step, is_finished):
    jobs = (
        "from celery import shared_task\n@shared_task\ndef send(to): ...\n"
        f"@shared_task(bind=True)\ndef whole(self):\n    raise self.replace({step})\n"
    )
    run = convert({**PROJECT, "jobs.py": jobs})
    text = run.files["jobs.py"]
    assert run.result.plan.finished == is_finished
    assert ("return self.request.replace(send.call(1))" in text) == is_finished
    assert ("TMQ112): replace" in text) == ("@shared_task(bind=True)" in text) != is_finished


def test_a_task_that_a_package_exports_with_a_star_is_known():
    files = {
        "main.py": APP,
        "work/__init__.py": "from work.mail import *\n",
        "work/mail.py": "from celery import shared_task\n\n\n@shared_task\ndef send(to): ...\n",
        "web.py": "from work import send\n\nsend.s(1).delay()\n",
    }
    assert "send.call(1).submit()" in convert(files).files["web.py"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("self.apply_async((1,), countdown=5)", "send.submit(1, eta=5)"),
        ("send.signature((1,), countdown=5).delay()", "send.call(1).options(eta=5).submit()"),
        ("(send.s(1) | send.subtask((2,), immutable=True))()", "send.partial(1), send.call(2))"),
        (
            "send.apply_async_on_commit((1,), countdown=5)",
            "on_commit(send.call(1).options(eta=5).submit)",
        ),
    ],
)
def test_other_ways_to_send_reach_the_last_step(line, expected):
    run = convert({**PROJECT, "jobs.py": f"{JOBS}    {line}\n"})
    assert run.result.plan.finished
    assert expected in run.files["jobs.py"]
    assert "functools" not in run.files["jobs.py"]


def test_a_mock_of_a_task_that_a_dispatcher_may_send_stays_marked():
    tests = '@patch("web.send")\ndef test_it(send):\n    send.apply_async.assert_not_called()\n'
    run = convert({**PROJECT, "any.py": "find().apply_async()\n", "test_it.py": tests})
    assert [each.rule for each in run.result.plan.todo] == ["TMQ172"]
