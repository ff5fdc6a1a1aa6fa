"""Which brokers and settings hold the last step back."""

import os
import sys
from urllib.parse import unquote

import pytest
from tests.launcher import run_command
from tests.migrate.test_plan import JOBS, convert

pytestmark = pytest.mark.system

PLAIN = "import os\nfrom celery import Celery\napp = Celery(broker=os.environ['QUEUE'])\n"
CONFIGURED = (
    "import os\nfrom celery import Celery\n%s\napp = Celery()\napp.config_from_object(%s)\n"
)
IN_DJANGO = "os.environ['DJANGO_SETTINGS_MODULE'] = 'settings'"
DJANGO = CONFIGURED % (IN_DJANGO, "'django.conf:settings', namespace='CELERY'")


def plan(files):
    return convert({"main.py": PLAIN, "jobs.py": JOBS, **files}).result.plan


@pytest.mark.parametrize(
    ("files", "is_finished"),
    [
        ({"requirements.txt": "redis==5.2\n"}, True),
        ({"compose.yml": "a:\n  image: redis:7\n"}, True),
        ({"compose.yml": "a:\n  image: redis:7\nb:\n  image: rabbitmq\n"}, False),
        ({".env.example": "CELERY_BROKER_URL=${REDIS_URL}\nMQTT_BROKER=mqtt://a\n"}, True),
        ({".env.example": "BROKER=redis://a\n", ".env.test": "BROKER=filesystem://\n"}, True),
        ({".env.example": "BROKER=redis://a\n", ".env.prod": "BROKER=sqs://\n"}, False),
    ],
)
def test_the_repository_shows_the_broker(files, is_finished):
    assert plan(files).finished == is_finished


@pytest.mark.parametrize(
    "settings",
    [
        "env = Env(A=(str, 's3://a'), Q=(str, 'redis://a'))\nCELERY_BROKER_URL = env.str('Q')",
        "CELERY_BROKER_URL = env('Q', default='django://')\nCACHE = 'redis://a'",
        "CELERY_BROKER_URL = 'redis://a'\nCELERY_ACCEPT_CONTENT = ['json', 'pickle']",
        "URL = 'amqp://a'\nCELERY_BROKER_URL = f'{URL}?state={store()}'",
        "BROKER_URL = 'amqp://a'\nX = dict(state=store())\nBROKER_TRANSPORT_OPTIONS = X",
        "BROKER_URL = 'amqp://a'\nCELERY_BROKER_TRANSPORT_OPTIONS['state'] = store()",
    ],
)
def test_settings_that_allow_the_last_step(settings):
    assert plan({"main.py": DJANGO, "settings.py": settings}).finished


def test_an_old_name_is_listed_and_allows_the_last_step():
    settings = "BROKER_URL = 'redis://a'\nCELERY_TASKMQ_REPLACES = '5.7'\n"
    made = plan({"main.py": DJANGO, "settings.py": settings})
    assert made.finished
    assert [each.rule for each in made.todo] == ["TMQ030"]


@pytest.mark.parametrize(
    ("main", "name"),
    [
        (DJANGO, "CELERY_BROKER_URL"),
        (CONFIGURED % (IN_DJANGO, "'django.conf:settings'"), "BROKER_URL"),
        (CONFIGURED % ("", "'conf'"), "broker_url"),
        (CONFIGURED % ("", "'conf'"), "BROKER_URL"),
        (CONFIGURED % ("import conf", "dict(vars(conf))"), "BROKER_URL"),
    ],
    ids=["namespace", "django", "module", "renamed", "mapping"],
)
def test_the_store_is_written_where_the_app_reads_it(tmp_path, main, name):
    settings = f"{name} = 'amqp://127.0.0.1:1'\n" + "SECRET_KEY = 'a'\n" * ("django" in main)
    home = "settings.py" if "django" in main else "conf.py"
    asked = convert({"main.py": main, "jobs.py": JOBS, home: settings})
    assert "with --store" in asked.files["main.py"]
    run = convert(asked.files, store="env:JOBS", driver="redis")
    assert run.result.plan.finished
    assert store_of(tmp_path, run.files) == "redis://127.0.0.1:1/7"


def store_of(folder, files):
    for each, text in files.items():
        (folder / each).write_text(text)
    code = "from main import app; print(app.config.transport)"
    variables = os.environ | {"JOBS": "redis://127.0.0.1:1/7", "QUEUE": "amqp://127.0.0.1:1"}
    done = run_command([sys.executable, "-c", code], cwd=folder, env=variables, timeout=60)
    assert done.stdout.startswith("amqp://127.0.0.1:1"), done.stderr
    return unquote(done.stdout.strip().partition("?state=")[2])


RABBITMQ = "import os\nfrom celery import Celery, current_app\nURL = os.environ['JOBS']\n"
BROKER = "broker='amqp://127.0.0.1:1'"


@pytest.mark.parametrize(
    "app",
    [
        "app = Celery(broker=os.environ['QUEUE'])",
        f"app = Celery(\n    {BROKER},  # ours\n)",
        f"app = Celery({BROKER}, broker_transport_options={{'confirm_publish': True}})",
        f"app = Celery({BROKER})\napp.conf.broker_transport_options = dict(max_retries=1)",
        f"class Shop(Celery): ...\napp = Shop({BROKER})",
        "app = current_app\napp.conf.update(broker_url='amqp://127.0.0.1:1')",
    ],
)
def test_each_kind_of_app_gets_the_store(tmp_path, app):
    files = {"main.py": f"{RABBITMQ}{app}\n", "jobs.py": JOBS}
    run = convert(files, store="setting:URL", driver="redis")
    assert run.result.plan.finished
    assert store_of(tmp_path, run.files) == "redis://127.0.0.1:1/7"


def test_the_store_follows_the_setting_that_holds_its_url():
    settings = "CELERY_BROKER_URL = 'amqp://a'\nCACHE = 'redis://b'\nDEBUG = True\n"
    files = {"main.py": DJANGO, "jobs.py": JOBS, "settings.py": settings}
    after = convert(files, store="setting:CACHE", driver="redis").files["settings.py"]
    assert after.splitlines()[2] == 'CELERY_BROKER_TRANSPORT_OPTIONS = {"state": CACHE}'
    made = convert(files, store="setting:ABSENT", driver="redis").result.plan
    assert ["ABSENT is not defined" in each.message for each in made.blockers] == [True]


def test_a_broker_that_is_a_store_gets_no_other():
    run = convert({"main.py": PLAIN, "jobs.py": JOBS}, store="broker")
    assert run.result.plan.finished
    assert "state" not in run.files["main.py"]
    rabbitmq = {"main.py": f"{RABBITMQ}app = Celery({BROKER})\n", "jobs.py": JOBS}
    assert not convert(rabbitmq, store="broker").result.plan.finished
