"""The last step: the converted app has the settings that the Celery app had."""

import os
import sys

import pytest
from tests.launcher import run_command
from tests.migrate.tools import migrate, new_module

from taskmq_migrate.analysis.brokers import brokers_in_text

HEAD = "import os\nfrom datetime import timedelta\nfrom celery import Celery, Task, shared_task\n\n"
APP = f'{HEAD}app = Celery("shop", broker="redis://db", backend="redis://db/1")\n'
TASK = "@app.task\ndef work(): ...\n"
RULES = ("TMQ100", "TMQ101", "TMQ102", "TMQ116", "TMQ118", "TMQ125", "TMQ126", "TMQ160", "TMQ170")


def convert(text, **others):
    files = {"main.py": text, **{f"{name}.py": each for name, each in others.items()}}
    return migrate(files, to="native", only=RULES)


def loaded(text):
    run = convert(text)
    assert {each.status.value for each in run.result.findings} == {"converted"}
    module = new_module("main")
    exec(run.text, vars(module))  # noqa: S102
    return module


def output(run, folder, code):
    found = [each for each in run.result.findings if "may need Celery's" not in each.message]
    assert {each.status.value for each in found} == {"converted"}
    for name, text in run.files.items():
        (folder / name).write_text(text)
    command = [sys.executable, "-c", code]
    done = run_command(command, cwd=folder, timeout=60, preload="taskmq")
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch):
    for name in ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND", "DJANGO_SETTINGS_MODULE"):
        monkeypatch.delenv(name, raising=False)


def test_celerys_defaults_are_kept(monkeypatch):
    config = loaded(APP).app.config
    assert config.transport == "redis://db"
    assert (config.default_queue, config.pool) == ("celery", "processes")
    assert config.concurrency == os.cpu_count()
    monkeypatch.setenv("CELERY_BROKER_URL", "redis://other")
    assert loaded(APP).app.config.transport == "redis://other"


@pytest.mark.parametrize(
    ("lines", "name", "value"),
    [
        ("app.conf.worker_max_memory_per_child = 1 + 2", "max_memory_per_child", 3072),
        ("app.conf.task_ignore_result = False or True", "store_results", False),
        ("app.conf.result_expires = timedelta(hours=1)", "result_ttl", 3600),
        ("app.conf.result_expires = None", "result_ttl", 3650 * 86_400),
        ("app.conf.worker_concurrency = os.environ.get('UNSET', '3')", "concurrency", 3),
        ("LIMIT = 60\napp.conf.update(task_time_limit=LIMIT)", "task_hard_timeout", 60),
        ("app.conf['task_eager_propagates'] = True", "eager_propagates", True),
    ],
)
@pytest.mark.usefixtures("as_celery_5_7")
def test_a_setting_keeps_its_value(lines, name, value):
    assert getattr(loaded(f"{APP}{lines}\n").app.config, name) == value


def test_routes_become_a_router():
    app = loaded(f'{APP}app.conf.task_routes = {{"mail.*": {{"queue": "mail"}}}}\n').app
    assert app.routing.apply(app.call("mail.send", 1)).with_.queue == "mail"


@pytest.mark.parametrize(
    "lines",
    [
        'app.conf.task_serializer = "pickle"',
        'app.conf.task_serializer = os.environ.get("FORMAT", "pickle")',
        'app.conf.update({"CELERY_TASK_SERIALIZER": load()})',
        'app.conf.result_backend = "django-cache"',
        'app.conf.update(result_backend="django-db", result_extended=True)',
        'app.conf.beat_scheduler = "shop.OwnScheduler"',
        'app.conf.task_routes = {"a": {"routing_key": "b"}}',
        "app.conf.enable_utc = False",
        'def set_up(web):\n    web.config["CELERY"] = dict(task_acks_late=False)',
    ],
)
def test_a_setting_that_cannot_be_kept_is_marked(lines):
    assert "TMQ102 marked" in convert(f"{APP}{lines}\n").messages()


def test_all_problems_of_an_app_are_marked_at_once():
    text = f'{HEAD}app = Celery(broker="amqp://host", loader=L, task_serializer="yaml")\n'
    assert sorted(convert(text).messages()) == ["TMQ100 marked", "TMQ100 marked", "TMQ102 marked"]


@pytest.mark.parametrize(
    "lines",
    [
        "if 'UNSET' not in os.environ:\n    app.conf.task_default_queue = 'late'",
        "def load():\n    return {'task_default_queue': 'late'}\napp.conf.update(load())",
        "app.config\nQUEUE = 'late'\napp.conf.task_default_queue = QUEUE",
        "app.conf.update(task_serializer=os.getenv('UNSET', 'json'), CELERY_DEFAULT_QUEUE='late')",
    ],
)
def test_settings_stay_where_they_are(lines):
    assert loaded(f"{APP}{lines}\n").app.config.default_queue == "late"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ('"shop", autofinalize=False, broker="redis://db"', '"shop", broker="redis://db"'),
        ('broker="redis://db", set_as_current=True, autofinalize=False', 'broker="redis://db"'),
        ('\n    broker="redis://db",\n    autofinalize=False,\n', '\n    broker="redis://db",\n'),
    ],
)
def test_arguments_without_a_meaning_are_dropped(before, after):
    assert f"ConvertedApp({after})" in convert(f"{HEAD}app = Celery({before})\n").text


@pytest.mark.parametrize(
    "arguments",
    [
        'broker="amqp://host//?state=redis://db/0"',
        'broker="pyamqp://host//", broker_transport_options={"state": "redis://db/0"}',
    ],
)
def test_rabbitmq_with_a_store_is_converted(arguments):
    app = loaded(f"{HEAD}app = Celery({arguments})\n").app
    assert app.config.transport == "amqp://host//?state=redis%3A%2F%2Fdb%2F0"


@pytest.mark.parametrize(
    ("code", "is_new"),
    [
        ("pack.apply_async(task_id=f'export-{n}')", False),
        ("pack.apply_async(task_id=str(uuid4()))", True),
        ("key = uuid4().hex\npack.apply_async(task_id=key)", True),
        ("key = uuid4().hex\nfor _ in 'ab':\n    pack.apply_async(task_id=key)", False),
    ],
)
def test_an_id_that_may_be_used_again_is_marked(code, is_new):
    text = f"{APP}@app.task\ndef pack(): ...\n{code}\n"
    text = text.replace("pack.apply_async", "pack.s().apply_async")
    after = migrate({"main.py": text}, to="native", only=("TMQ142",)).text
    assert ("TMQ142" in after, after == text) == (not is_new, is_new)


@pytest.mark.parametrize(
    ("broker", "status"),
    [("", "unsafe"), ('broker=os.environ["URL"]', "unsafe"), ("broker=REDIS_URL", "converted")],
)
def test_the_broker_has_to_be_known(broker, status):
    assert convert(f"{HEAD}app = Celery({broker})\n").messages() == [f"TMQ100 {status}"]


@pytest.mark.parametrize("name", [".env-dist", "deploy/env.example", ".envs/.local/.django"])
def test_an_example_of_the_environment_shows_the_broker(name):
    files = {"main.py": f"{HEAD}app = Celery()\n", name: "CELERY_BROKER_URL=redis://db\n"}
    assert migrate(files, to="native", only=("TMQ100",)).messages() == ["TMQ100 converted"]


@pytest.mark.parametrize(
    ("text", "schemes"),
    [
        ("CELERY_BROKER_URL=redis://db\n", {"redis"}),
        ("    CELERY_BROKER_URL: ${URL:-amqp://host}\n", {"amqp"}),
        ("celery[redis,msgpack]>=5\n", {"redis"}),
        ("# BROKER_URL=amqp://host\nCACHE=redis://db\n", set()),
    ],
)
def test_other_files_show_the_broker(text, schemes):
    assert brokers_in_text(text) == schemes


@pytest.mark.parametrize(
    "lines",
    [
        "app.control.shutdown()",
        "app.amqp",
        "from celery import current_app\ncurrent_app.control.shutdown()",
        "import celery\ncelery.current_app.backend",
        "app.conf.humanize()",
        "app.Task = 'shop.tasks:Base'",
    ],
)
def test_a_use_of_the_app_without_a_counterpart_is_marked(lines):
    assert "TODO(taskmq-migrate TMQ1" in convert(f"{APP}{lines}\n").text


@pytest.mark.parametrize(
    "text",
    [
        "from kombu.common import Broadcast\n",
        "import celery\n\ncelery.bugreport()\n",
        "from sentry_sdk.integrations.celery import CeleryIntegration\n",
        'INSTALLED_APPS = ["celery_progress"]\n',
        'patch("celery.app.task.Task.retry")\n',
    ],
)
def test_leftovers_of_celery_are_marked(text):
    assert migrate({"a.py": text}, to="native", only=("TMQ190",)).messages() == ["TMQ190 marked"]


@pytest.mark.parametrize("text", ["from kombu import Queue\n", "from billiard import Pool\n"])
def test_a_library_that_works_without_celery_gets_no_marker(text):
    assert migrate({"a.py": text}, to="native", only=("TMQ190",)).messages() == ["TMQ190 reported"]


@pytest.mark.parametrize(("other", "stays"), [("", False), ("from a import current_app\n", True)])
def test_an_unused_import_is_removed_unless_another_module_needs_it(other, stays):
    files = {"a.py": "from celery import Task, current_app\n", "b.py": f"import celery\n{other}"}
    assert ("current_app" in migrate(files, to="native", only=("TMQ131",)).files["a.py"]) == stays


def test_a_retry_limit_from_the_settings_may_be_none():
    task = "from django.conf import settings\n@app.task(max_retries=settings.LIMIT)\ndef f(): ...\n"
    files = {"main.py": DJANGO + task, "settings.py": f"{SETTINGS}LIMIT = None\n"}
    text = migrate(files, to="native", planned=True).files["main.py"]
    assert "settings.LIMIT + 1 if settings.LIMIT is not None else None" in text


def test_a_library_that_only_defines_tasks_is_not_marked():
    files = {
        "settings.py": 'APPS = ["djcelery_email", "health_check.contrib.celery"]\n',
        "requirements.txt": "django-celery-email==3.0\n",
    }
    assert migrate(files, to="native", only=("TMQ190",)).messages() == []


def test_a_flask_factory_that_assigns_its_task_class():
    module = loaded(
        f"""{HEAD}import flask, taskmq

def make_celery(web):
    jobs = Celery(web.import_name, broker=web.config["CELERY_BROKER_URL"])
    jobs.conf.update(web.config)

    class InContext(jobs.Task):
        def __call__(self, *args, **kwargs):
            with web.app_context():
                return self.run(*args, **kwargs)

    jobs.Task = InContext
    return jobs

@taskmq.task
def name():
    return flask.current_app.name

def start(title):
    web = flask.Flask(title)
    web.config.update(CELERY_BROKER_URL="redis://db", CELERY_ALWAYS_EAGER=True)
    return make_celery(web)
"""
    )
    for title in ("first", "second"):
        module.start(title)
        assert module.name.delay().get() == title


@pytest.mark.usefixtures("as_celery_5_7")
def test_an_app_that_a_factory_configures_later():
    module = loaded(
        f"""{HEAD}import flask

jobs = Celery(__name__)

def create_app(**settings):
    web = flask.Flask("shop")
    web.config.update(BROKER_URL="redis://db", **settings)
    jobs.conf.update(web.config)
"""
    )
    module.create_app(CELERY_ALWAYS_EAGER=True)
    assert (module.jobs.config.transport, module.jobs._runtime.is_eager) == ("redis://db", True)
    module.create_app(CELERY_ALWAYS_EAGER=False)
    assert not module.jobs._runtime.is_eager


def test_a_function_that_configures_the_app_is_followed(tmp_path):
    wiring = """import flask

def init_celery(jobs, web):
    jobs.conf.update(web.config)

    class InContext(jobs.Task):
        def __call__(self, *args, **kwargs):
            with web.app_context():
                return self.run(*args, **kwargs)

    jobs.Task = InContext
"""
    main = f"""{APP}import flask, taskmq
from wiring import init_celery

@taskmq.task
def name():
    return flask.current_app.name

web = flask.Flask("shop")
web.config["CELERY_ALWAYS_EAGER"] = True
init_celery(app, web)
"""
    code = "from main import name; print(name.delay().get())"
    assert output(convert(main, wiring=wiring), tmp_path, code) == ["shop"]
    run = convert(main, wiring=f"{wiring}    jobs.steps['worker'].add(Step)\n")
    assert "TMQ118" in run.files["wiring.py"]


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [("app.unheard_of", False), ("instrument(app)", True), ("app.send_task('bill')", True)],
)
def test_a_use_of_the_app_that_may_work_stays_as_it_is(line, is_reported):
    run = convert(f"{APP}{line}\n")
    assert run.text.endswith(f"{line}\n")
    assert "TODO" not in run.text
    assert ("TMQ118 reported" in run.messages()) is is_reported


@pytest.mark.parametrize(
    "use",
    [
        "from celery import current_app\n\ndef f():\n    return current_app.main\n",
        "from celery import current_app as queue, Task\n\ndef f(_: Task):\n    return queue.main\n",
        "def f():\n    from celery import current_app, Task\n    return current_app.main\n",
        "import celery\n\ndef f():\n    return celery.current_app.main\n",
    ],
)
def test_current_app_never_imports_the_module_of_the_app(use):
    text = migrate({"main.py": APP, "use.py": use}, to="native").files["use.py"]
    assert "from taskmq.compat import current_app" in text
    assert "from main" not in text
    assert "celery" not in text


def test_a_settings_module_is_imported_after_the_environment_is_set(tmp_path):
    run = convert(
        f'{HEAD}os.environ.update(Q="live")\napp = Celery()\napp.config_from_object("conf")\n',
        conf='import os\nbroker_url = "redis://db"\ntask_default_queue = os.environ["Q"]\n'
        'if "UNSET" in os.environ:\n    task_always_eager = True\n',
    )
    code = "from main import app; print(app.config.default_queue, app.config.eager)"
    assert output(run, tmp_path, code) == ["live", "False"]


DJANGO = (
    f'{HEAD}os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")\napp = Celery()\n'
    'app.config_from_object("django.conf:settings", namespace="CELERY")\n'
)
SETTINGS = """from celery.schedules import crontab
TIME_ZONE = "America/New_York"
CELERY_BROKER_URL = "redis://db"
CELERY_BEAT_SCHEDULE = {"a": {"task": "a", "schedule": crontab(0, 9)}}
"""


def test_djangos_settings_are_read_late_and_can_be_overridden(tmp_path):
    run = convert(DJANGO, settings=SETTINGS, settings_test="CELERY_TASK_ALWAYS_EAGER = True\n")
    code = """
from django.conf import settings
from django.test import override_settings
from main import app
print(settings.configured, app.schedules[0].rule.tz, app._runtime.is_eager)
with override_settings(CELERY_TASK_ALWAYS_EAGER=True):
    print(app._runtime.is_eager)
print(app._runtime.is_eager)
"""
    assert output(run, tmp_path, code) == ["False", "America/New_York", "False", "True", "False"]


def test_a_fixture_of_celery_is_marked():
    run = convert(DJANGO, settings=SETTINGS, use="def test(celery_worker): ...\n")
    assert "TMQ170" in run.files["use.py"]


@pytest.mark.parametrize("name", ["CELERY_TASK_ALWAYS_EAGER", "CELERY_ALWAYS_EAGER"])
@pytest.mark.usefixtures("as_celery_5_7")
def test_eager_mode_follows_an_assignment_to_djangos_settings(tmp_path, name):
    use = f"""from django.conf import settings
from taskmq import task
from taskmq.workflow import chain
import main

@task
def show(text):
    print(text)

settings.CELERY_BROKER_URL = "memory://"
for send in (show.delay, lambda x: show.submit_many([[x]]), lambda x: chain(show.call(x)).submit()):
    send("queued")
    settings.{name} = True
    sent = send("inline")
    del settings.{name}
print(sent.get(5))
"""
    run = convert(DJANGO, settings=SETTINGS, use=use)
    assert output(run, tmp_path, "import use") == ["inline", "inline", "inline", "None"]


@pytest.mark.parametrize(("use", "is_finished"), [("", True), ("import redbeat\n", False)])
def test_redbeat_is_replaced_if_it_is_only_the_scheduler(use, is_finished):
    files = {
        "main.py": f'{use}{APP}app.conf.beat_scheduler = "redbeat.RedBeatScheduler"\n{TASK}',
        "requirements.txt": "celery-redbeat==2.2\n",
        "Procfile": "clock: celery -A main beat -S redbeat.RedBeatScheduler\n",
    }
    run = migrate(files, to="native", planned=True)
    assert run.result.plan.finished == is_finished
    assert ("redbeat" not in run.files["Procfile"]) == is_finished
    assert "exist only there" in run.result.plan.todo[0].message


def test_the_default_priority_applies_unless_a_call_or_task_has_one():
    routes = '{"a": "mail", "b": {"queue": "mail", "priority": 1}}'
    app = loaded(f"{APP}app.conf.update(task_default_priority=5, task_routes={routes})\n").app
    app.task(name="own", priority=0)(print)
    calls = [*map(app.call, ("a", "b", "c", "own")), app.call("c").options(priority=0)]
    assert [app.routing.apply(each).with_.priority for each in calls] == [-5, -5, -5, None, 0]
