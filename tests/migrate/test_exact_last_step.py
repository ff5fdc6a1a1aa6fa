"""The last step is taken only where it is exact, and harmless spellings do not hold it back."""

import pytest
from tests.migrate.test_plan import APP, convert
from tests.migrate.tools import migrate

from taskmq import Task
from taskmq.compat import ConvertedApp, task
from taskmq_migrate.index.facts import Facts
from taskmq_migrate.model import Target
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.parsing.unbound import unbound_names
from taskmq_migrate.planning.planner import MAX_MARKED
from taskmq_migrate.registry import select

JOBS = "from celery import shared_task\n\n\n@shared_task\ndef send(to): ...\n"
PROJECT = {"main.py": APP, "jobs.py": JOBS}
HEAD = "from celery import chain, chord, group\nfrom jobs import send\nfrom main import app\n"
GROUP = "group(send.s(1), send.s(2)).delay()"


def with_code(code, others=None):
    return PROJECT | {"web.py": f"{HEAD}def go(value):\n    {code}\n"} | (others or {})


@pytest.mark.parametrize(
    ("code", "others"),
    [
        ("return send.si(1)", {}),
        ("return {'a': send.signature(value)}", {}),
        ("value.step = value.task.s(1).set(countdown=1)", {}),
        (f"return {GROUP}", {}),
        (f"{GROUP}.save()", {}),
        (f"print({GROUP}.results)", {}),
        ("return chord([send.s(1)], send.s()).delay().id", {}),
        ("return (send.s(1) | send.s()).delay().id", {"stop.py": "job.revoke()"}),
        ("print((send.s(1) | send.s()).delay().parent)", {}),
        ("return send.delay(1)", {"view.py": "go(1).children"}),
        ("value.llen('mail')", {"other.py": "OPTIONS = {'queue': 'mail'}"}),
        ("send.apply_async((1,), serializer='pickle')", {}),
        ("send.apply_async((1,), serializer=value)", {}),
        (GROUP, {"test_a.py": "import web\ndef test_a():\n    patch.object(web, 'group')"}),
        (GROUP, {"test_a.py": "def test_a():\n    patch('web.group.apply_async')"}),
        ("pass", {"report.sql": "SELECT * FROM celery_taskmeta"}),
        ("send.apply_async((1,), ignore_result=True)", {"view.py": "job.ready()"}),
        ("send.update_state(task_id=value, state='HALF')", {}),
        ("send.apply((1,), task_id=value)", {"view.py": "work.update_state(); job.ready()"}),
        ("pass", {".env": "OPTIONS=--pool=eventlet"}),
        ("app.worker_main(['worker', '-P', 'gevent'])", {}),
    ],
)
def test_an_inexact_use_holds_the_last_step_back(code, others):
    plan = convert(with_code(code, others)).result.plan
    assert plan.blockers
    assert not plan.finished


@pytest.mark.parametrize(
    ("code", "others"),
    [
        ("send.s(1).set(countdown=1).delay()", {}),
        (f"return {GROUP}.get()", {}),
        ("return send.delay(1)", {"tree.py": "node.parent"}),
        ("from celery import signature; signature(send, args=value).delay()", {}),
        ("group(map(send.s, value)).delay()", {}),
        ("app.signature(send).delay(1)", {}),
        ("base: app.Task = value", {}),
        ("from celery.utils.imports import gen_task_name; gen_task_name(app, 'a', 'b')", {}),
        ("pass", {"ids.py": "from celery import uuid\nuuid()"}),
        ("pass", {"README.md": "Run celery worker -P gevent, and read celery-task-meta-*"}),
        ("pass", {"keys.lua": "# taskmq-migrate: ignore[TMQ126]\ncelery-task-meta-"}),
    ],
)
def test_a_harmless_spelling_allows_the_last_step(code, others):
    plan = convert(with_code(code, others)).result.plan
    assert (plan.blockers, plan.finished) == ((), True)


def test_a_class_keeps_the_default_class_of_the_app():
    main = f"{APP}class Own(app.Task):\n    label = 1\napp.Task = Own\n"
    more = "from main import app\nclass Tidy(app.Task): ...\n"
    run = convert(PROJECT | {"main.py": main, "more.py": more})
    assert run.result.plan.finished
    assert run.files["more.py"] == more


def test_an_override_of_apply_async_sees_the_calls():
    calls = []

    class Own(Task):
        def apply_async(self, *args, **options):
            calls.append(args)
            return super().apply_async(*args, **options)

    with ConvertedApp(task_always_eager=True) as app:
        assert app.task(base=Own, name="one")(lambda value: value).delay(1).get() == 1
    assert calls == [((1,), {})]


def test_an_app_class_names_the_tasks_that_have_no_name():
    class Short(ConvertedApp):
        def gen_task_name(self, name, module):
            return super().gen_task_name(name, "short")

    def early(): ...
    def late(): ...

    shared = task(early)
    with Short() as app:
        names = [shared.name, app.task(late).name, app.task(name="own")(late).name]
        assert names == ["short.early", "short.late", "own"]
        assert app.tasks["short.early"] is shared


def test_a_new_import_goes_above_its_first_use():
    late = "from celery.signals import task_failure\n\n\n@task_failure.connect\ndef log(**_): ...\n"
    text = convert(PROJECT | {"jobs.py": f"{JOBS}\n\n{late}"}).files["jobs.py"]
    assert text.index("import task") < text.index("@task")


def test_a_name_that_is_used_before_its_import_is_unbound():
    text = "@early\ndef go():\n    late()\nfrom shop import early, late\n"
    assert unbound_names(PythonFile("a.py", text, Facts())) == {"early"}


def test_a_second_driver_for_django_is_a_question():
    files = PROJECT | {
        "main.py": APP.replace("redis://", "amqp://"),
        "requirements.txt": "psycopg2-binary==2.9.10\n",
        "settings.py": "ENGINE = 'django.db.backends.postgresql'\n",
    }
    store = {"store": "env:JOBS", "driver": "postgres"}
    (blocker,) = convert(files, **store).result.plan.blockers
    assert "--accept psycopg-3" in blocker.message
    assert convert(files, **store, accept=("psycopg-3",)).result.plan.finished


def test_many_obstacles_are_only_listed_in_the_plan():
    files = with_code("\n    ".join(["app.control.shutdown()"] * (MAX_MARKED + 1)))
    run = convert(files)
    assert len(run.result.plan.blockers) == MAX_MARKED + 1
    assert [name for name in files if run.files[name] != files[name]] == ["jobs.py"]


def test_the_plan_names_a_skipped_rule_that_the_last_step_needs():
    rules = select(Target.NATIVE, (), ("TMQ150",))
    plan = migrate(PROJECT, rules=rules, planned=True).result.plan
    assert ([each.rule for each in plan.blockers], plan.finished) == (["TMQ150"], False)


def test_a_command_in_a_template_is_marked_without_an_error():
    chart = (
        'name: {{ include "a" . }}-beat\ncommand: ["celery", "-A", "main", "beat", "-S", "a:B"]\n'
    )
    run = convert(PROJECT | {"templates/beat.yaml": chart})
    assert [(each.path, each.line) for each in run.result.plan.blockers] == [
        ("templates/beat.yaml", 2)
    ]


@pytest.mark.parametrize("code", ["pass", "return send.si(1)"])
def test_an_unknown_release_is_reported_at_both_ends(code):
    files = with_code(code, {"requirements.txt": "celery\n"})
    assert migrate(files, to="native", planned=True).messages().count("TMQ036 reported") == 1
