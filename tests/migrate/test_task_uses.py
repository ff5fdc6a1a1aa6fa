"""A task is converted only if the way that the project uses it keeps working."""

import subprocess
import sys

import pytest
from click.testing import CliRunner
from tests.migrate.test_plan import APP, CALLER, JOBS, PROJECT, convert

import celery
import taskmq
from celery._bridge.native.celery_methods import SHARED, CeleryMethods
from taskmq.compat import ConvertedApp
from taskmq.compat.call_options import UNSUPPORTED
from taskmq_migrate.cli.main import cli
from taskmq_migrate.native.options import REFUSED
from taskmq_migrate.native.taskattributes import MISSING_FIELDS, OF_CELERY, OF_CONVERTED, OF_NATIVE
from taskmq_migrate.planning.decisions import NEVER_FORWARDED
from taskmq_migrate.problems import Refused

pytestmark = pytest.mark.system

KEPT_APP = f'{APP}app.conf.beat_scheduler = "own:Scheduler"\n'
OF_APP = "from main import app\n\n\n@app.task\ndef send(to): ...\n"
PATCH = 'patch("jobs.send.apply_async")'


def is_native(run):
    return "@task" in run.files["jobs.py"] or "@app.engine.task" in run.files["jobs.py"]


def test_the_members_that_a_native_task_does_not_forward_are_known():
    hidden = {*dir(taskmq.Task)} - {*vars(CeleryMethods)} - SHARED
    rare = {"adelay", "asubmit_many", "declared_signature"}
    assert {each for each in hidden if each[0] != "_"} <= NEVER_FORWARDED | rare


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
@pytest.mark.parametrize("keyword", ["", "lazy "])
def test_the_import_that_creates_the_app_stays(keyword, imported, kept):
    main = f"from celery import shared_task\n{KEPT_APP}shop_task = shared_task\n"
    jobs = f"{keyword}{imported}\n\n\n@shop_task\ndef send(): ...\n"
    run = convert({"shop/__init__.py": "", "shop/main.py": main, "shop/jobs.py": jobs})
    assert kept in run.files["shop/jobs.py"]
    assert "lazy" not in run.files["shop/jobs.py"]  # it would never run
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
    jobs = JOBS.replace("bind=True", "default_retry_delay=5")
    text = convert({**PROJECT, "main.py": main, "jobs.py": jobs}, "jobs.py").files["jobs.py"]
    assert ("celery_retry(base=5)" if is_converted else '{"default_retry_delay": 5}') in text


def test_a_task_with_nested_patches_is_converted():
    tests = f"@{PATCH}\ndef test_a(m):\n    with {PATCH}:\n        a()\n"
    assert is_native(convert({**PROJECT, "test_it.py": tests}))


def test_the_plan_groups_findings_and_starts_with_the_largest_gain(tmp_path, monkeypatch):
    options = ["@app.task\n@app.task", *["@app.task(1)"] * 5]
    jobs = "".join(f"{name}\ndef t{n}(): ...\n" for n, name in enumerate(options))
    (tmp_path / "main.py").write_text(APP + jobs)
    monkeypatch.chdir(tmp_path)
    shown = CliRunner().invoke(cli, ["plan"]).output
    assert shown.index("  5 tasks: write each option") < shown.index("two task decorators")
    assert shown.count("write each option") == 1
    assert "t3 (main.py:11), t4 (main.py:13), t5 (main.py:15)\n" in shown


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
    ("decorator", "first", "expected"),
    [
        ("app.task", "pass", "return app.conf"),
        ("shared_task", "pass", "return current_app.conf"),
        ("app.task", "app = 1", "return current_app.conf"),
    ],
)
def test_self_app_becomes_the_name_of_the_app(decorator, first, expected):
    jobs = f"from celery import shared_task\nfrom main import app\n@{decorator}(bind=True)\n"
    jobs += f"def send(self, to):\n    {first}\n    return self.app.conf\n"
    run = convert({**PROJECT, "jobs.py": jobs})
    assert expected in run.files["jobs.py"]
    assert not convert({**PROJECT, "jobs.py": jobs.replace("conf", "oid")}).result.plan.finished


@pytest.mark.parametrize(
    ("member", "body", "is_converted"),
    [
        ("def apply_async(self, *args, **options): ...", "pass", True),
        ("def load(self): ...", "self.loaded = self.load()", True),
        ("def _load(self): ...", "self._load()", True),
        ("def submit(self): ...", "self.submit()", False),
        ("max_retries = 9", "raise self.retry()", True),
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


HOOK = "def undo(self, exc, task_id, args, kwargs, einfo):\n    print({})\n"


@pytest.mark.parametrize(
    ("read", "more", "is_converted"),
    [("args[0], exc", "", True), ("self.backend", "", False), ("exc", "other = undo\n", False)],
)
def test_a_hook_in_the_decorator_is_converted_with_its_task(read, more, is_converted):
    jobs = f"from celery import shared_task\n{HOOK.format(read)}{more}"
    jobs += "@shared_task(on_failure=undo)\ndef send(to): ...\n"
    run = convert({**PROJECT, "jobs.py": jobs})
    assert is_native(run)
    assert run.result.plan.finished == is_converted
    assert ("def undo(self, ctx, exc):" in run.files["jobs.py"]) == is_converted


def test_retry_options_without_effect_make_no_policy():
    jobs = "from celery import shared_task\n@shared_task(retry_backoff=3)\ndef send(to): ...\n"
    assert "@task\n" in convert({**PROJECT, "jobs.py": jobs}).files["jobs.py"]


def test_a_hook_gets_the_class_of_the_error_from_the_error():
    jobs = f"from celery import shared_task\n{HOOK.format('einfo.type')}"
    jobs += "@shared_task(on_failure=undo)\ndef send(to): ...\n"
    assert "einfo = ErrorInfo(exc)" in convert({**PROJECT, "jobs.py": jobs}).files["jobs.py"]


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
    assert ("TMQ112" in {each.rule for each in run.result.plan.blockers}) != is_finished


def test_a_task_that_a_package_exports_with_a_star_is_known():
    files = {
        "main.py": APP,
        "work/__init__.py": "from work.mail import *\n",
        "work/mail.py": "from celery import shared_task\n\n\n@shared_task\ndef send(to): ...\n",
        "web.py": "from work import send\n\nsend.apply_async((1,))\n",
    }
    assert "send.submit(1)" in convert(files).files["web.py"]


def test_a_converted_app_has_the_members_that_the_rules_leave():
    with ConvertedApp(broker="memory://") as app:
        task = app.task(name="one")(lambda: 1)
        assert [name for name in OF_CONVERTED if not hasattr(task, name)] == []
        assert [name for name in MISSING_FIELDS if hasattr(task.request, name)] == []
    assert REFUSED.keys() == UNSUPPORTED.keys()


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("send.apply_async((1,), countdown=5)", "send.submit(1, eta=5)"),
        ("job = send.apply_async([1]); print(job.id)", "job = send.submit(1)"),
        ("(send.s(1) | send.subtask((2,), immutable=True))()", "send.partial(1), send.call(2))"),
        ("return (send.s(1) | send.s()).delay().get()", "return compat.celery_result(chain("),
    ],
)
def test_a_call_gets_the_native_form_where_that_is_certain(line, expected):
    run = convert({**PROJECT, "jobs.py": f"{JOBS}    {line}\n"})
    assert run.result.plan.finished
    assert expected in run.files["jobs.py"]


@pytest.mark.parametrize(
    "line",
    [
        "return send.apply_async((1,))",
        "return send.s(1).delay()",
        "send.apply_async(to)",
        "send.apply_async((1,), **to)",
        "send.apply_async((1,), eta=to)",
        "send.apply_async_on_commit((1,), countdown=5)",
        "send.apply((1,))",
        "self.apply_async((1,), countdown=5)",
        "self.update_state(state=to)",
        "print(self.request.delivery_info, self.request.called_directly)",
        "raise self.retry(eta=to)",
        "raise self.retry(args=[to])",
        "request = self.request; print(request.id, request.get('retries'))",
        "send.apply_async((1,), task_id=uuid4().hex)",
        "send.apply_async((1,), priority=to)",
        "to.apply_async(countdown=5)",
        "unknown(self, send, {'a': [send]})",
    ],
)
def test_any_other_form_stays_and_blocks_nothing(line):
    run = convert({**PROJECT, "jobs.py": f"{JOBS}    {line}\n"})
    assert (run.result.plan.finished, run.result.plan.todo) == (True, ())
    assert run.files["jobs.py"].endswith(f"    {line}\n")


@pytest.mark.parametrize(
    "line",
    [
        "send.apply_async((1,), link_error=send.s())",
        "send.s(1).apply_async(link_error=to)",
        "send.backend.forget(to)",
        "send.max_retries = 1",
        "print(send.delay(1).children)",
        "send.apply_async((1,), task_id=to)",
        "print(self.request.root_id)",
        "raise self.retry(queue=to)",
        "print(self.request.get('root_id'))",
        "print(getattr(self.request, 'chord'))",
        "request = self.request; print(request.group)",
        "report(self.request)",
        "self.retry(throw=False)",
        "from celery import current_task; print(current_task.request.parent_id)",
    ],
)
def test_a_name_without_a_counterpart_blocks_until_it_is_ignored(line):
    run = convert({**PROJECT, "jobs.py": f"{JOBS}    {line}\n"})
    assert not run.result.plan.finished
    rules = ", ".join(each.rule for each in run.result.plan.blockers)
    ignored = f"{JOBS}    {line}  # taskmq-migrate: ignore[{rules}]\n"
    assert convert({**PROJECT, "jobs.py": ignored}).result.plan.finished


def test_a_refused_option_of_an_unknown_receiver_blocks():
    run = convert({**PROJECT, "any.py": "find().apply_async(link_error=handler)\n"})
    assert not run.result.plan.finished
    assert "TMQ120): link_error" in run.files["any.py"]


@pytest.mark.parametrize(
    ("jobs", "other"),
    [
        (JOBS, "from jobs import send\nALL = [send]\nprint(ALL[0].request.retries)\n"),
        (f"{JOBS}    report(self)\n", ""),
        (f"{JOBS}    print(self.request.args)\n", ""),
        (JOBS.replace("def send", "@guard\ndef send"), ""),
        (JOBS.replace("@shared_task", "@listed\n@shared_task"), ""),
        (JOBS.replace("bind=True", "bind=True, acks_late=True"), "task_acks_late = flag()\n"),
    ],
)
def test_a_task_that_needs_celerys_members_is_converted_at_both_ends(jobs, other):
    files = {**PROJECT, "jobs.py": jobs, "other.py": other}
    assert is_native(convert(files, "jobs.py"))
    run = convert(files)
    assert run.result.plan.finished
    assert is_native(run)


@pytest.mark.parametrize(("given", "is_converted"), [("queue='mail'", True), ("OTHER", False)])
def test_options_are_read_from_a_dict_call(given, is_converted):
    jobs = (
        f"from celery import shared_task\nOPTIONS = dict({given}, time_limit=5)\n"
        "@shared_task(**OPTIONS)\ndef send(to): ...\n"
    )
    run = convert({**PROJECT, "jobs.py": jobs})
    assert run.result.plan.finished == is_converted
    assert ("hard_timeout=5" in run.files["jobs.py"]) == is_converted


@pytest.mark.parametrize(
    ("handlers", "is_marked"),
    [
        ("except Retry:\n        raise", False),
        ("except Exception as error:\n        raise error", False),
        ("except Retry:\n        raise\n    except Exception:\n        pass", False),
        ("except KeyError:\n        pass", False),
        ("except Retry:\n        print(to)\n        raise", False),
        ("except Retry:\n        print(to)", True),
        ("except Exception as error:\n        raise to", True),
    ],
)
def test_a_handler_that_saw_celerys_retry_is_marked(handlers, is_marked):
    jobs = f"from celery.exceptions import Retry\n{JOBS}"
    jobs += f"    try:\n        self.retry()\n    {handlers}\n"
    run = convert({**PROJECT, "jobs.py": jobs})
    assert run.result.plan.finished != is_marked


@pytest.mark.parametrize("use", ["start(send)", "ALL = {1: send}", "functools.partial(send, 1)"])
def test_a_task_that_stays_in_the_project_is_converted_before_the_app(use):
    web = "import functools\nfrom jobs import send\n"
    web += f"def start(work):\n    work.apply_async()\n{use}\n"
    assert is_native(convert({**PROJECT, "web.py": web}, "jobs.py"))


def test_type_stubs_are_not_code():
    stub = "from celery import bootsteps\n\nclass Celery:\n    def gen_task_name(self): ...\n"
    run = convert({**PROJECT, "typings/celery/app/base.pyi": stub})
    assert (run.result.plan.finished, run.result.plan.todo) == (True, ())


def test_outside_django_a_shared_task_gets_the_decorator_that_has_a_default_app():
    assert "from taskmq import task" in convert(PROJECT, "jobs.py").files["jobs.py"]
    done = convert(PROJECT).files
    assert "from taskmq.compat import task" in done["jobs.py"]
    new = done | {"new.py": "from taskmq import task\n\n\n@task\ndef native(): ...\n"}
    assert convert(new).files == new


@pytest.mark.parametrize(
    ("body", "advice"),
    [
        ("FLOW = send.s('a') | send.s()", "sent in another file"),
        ("def go():\n    one = send.s('a')\n    one.link(send.s())\n    one.delay()", "no links"),
        ("def go(start):\n    start(send, link_error=send.s())", "no links"),
        ("LATER = send.s('a')\ndef go():\n    LATER.delay()", "sent in another file"),
    ],
)
def test_a_canvas_that_would_fail_at_run_time_holds_the_app_back(body, advice):
    run = convert(PROJECT | {"later.py": f"from jobs import send\n\n{body}\n"})
    assert advice in run.files["later.py"]
    assert "ConvertedApp" not in run.files["main.py"]


@pytest.mark.parametrize(
    "use", ["task.backend.forget(1)", "task.request.root_id", "task.retry(exc=None, queue='q')"]
)
def test_what_a_helper_cannot_do_with_a_converted_task_holds_the_app_back(use):
    run = convert(PROJECT | {"helper.py": f"def helper(task):\n    return {use}\n"})
    assert [each.path for each in run.result.plan.blockers] == ["helper.py"]


def test_an_import_of_the_whole_module_does_not_keep_its_unused_imports():
    main = APP.replace("import Celery", "import Celery, current_task")
    main = f"from celery.result import GroupResult\n{main}\n\ndef now():\n    return current_task\n"
    run = convert(PROJECT | {"main.py": main, "other.py": "import main\n\nmain.now()\n"})
    assert "from celery" not in run.files["main.py"]
