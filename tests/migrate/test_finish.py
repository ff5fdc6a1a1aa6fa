"""`finish` replaces the celery package with the engine, once nothing needs it."""

import json
import shutil
from pathlib import Path

import pytest
import tomlkit
from tests.migrate.test_commands import Call
from tests.migrate.test_projects import PROJECTS
from tests.migrate.test_verify import commit

from taskmq_migrate.environment.source import WHEEL
from taskmq_migrate.finishing.needs import in_packages
from taskmq_migrate.finishing.requirement import ENGINE_VERSIONS, ENGINE_WHEEL, EXTRAS

URL = "redis://:hunter2@127.0.0.1:1/0"
MAIN = f'from celery import Celery\n\napp = Celery("shop", broker="{URL}", include=["jobs"])\n'
JOBS = "from celery import shared_task\n\n\n@shared_task\ndef send(to=None): ...\n"
GIT = "https://example.org/taskmq.git"
PIN = f"taskmq-py[redis]{ENGINE_VERSIONS}"


@pytest.fixture
def call(tmp_path, monkeypatch):
    monkeypatch.delenv("VIRTUAL_ENV", raising=False)
    (tmp_path / "shop").mkdir()
    return Call(tmp_path / "shop")


def convert(call, files, *options):
    defaults = {"main.py": MAIN, "jobs.py": JOBS, "requirements.txt": "celery[redis]\n"}
    for name, text in (defaults | files).items():
        call.write(name, text)
    assert call("apply", "--to", "native", "--jobs", "1", *options) == 0


def finish(call, *options):
    code = call("finish", "--json", "--jobs", "1", *options)
    assert call.output, call.errors
    report = json.loads(call.output)
    assert code == bool(report["needs"])
    return report


def read(call, name):
    return (call.folder / name).read_text()


MANIFESTS = {
    "uv/pyproject.toml": '[project]\ndependencies = ["celery[redis]"]\n\n[tool.uv]\n',
    "poetry/pyproject.toml": "[tool.poetry.dependencies]\n"
    'celery = {version = "*", extras = ["redis"]}\nflask = "*"\n\n'
    '[tool.poetry.extras]\nworker = ["celery"]\n',
    "Pipfile": '[packages]\ncelery = "*"\nsentry-sdk = {version = "*", extras = ["celery"]}\n',
    "setup.cfg": "[options]\ninstall_requires =\n    celery[redis]\n    sentry_sdk[celery,flask]\n",
    "setup.py": 'from setuptools import setup\n\nsetup(install_requires=["celery[redis]"])\n',
    "Dockerfile": 'FROM python\nRUN pip install "celery[redis]"\n',
    ".gitignore": "*.whl\n",
}


@pytest.mark.parametrize(
    ("source", "requirement", "location"),
    [
        ("", PIN, {"version": ENGINE_VERSIONS}),
        ("wheels", PIN, {"path": f"../wheels/{ENGINE_WHEEL}"}),
        (
            f"{GIT}@v1",
            f"taskmq-py[redis] @ git+{GIT}@v1#subdirectory=taskmq_core",
            {"git": GIT, "rev": "v1", "subdirectory": "taskmq_core"},
        ),
    ],
)
def test_each_manifest_gets_the_engine_from_the_same_source(call, source, requirement, location):
    call.write(f"wheels/{WHEEL}", "")
    convert(call, MANIFESTS, "--source", source)
    assert ENGINE_WHEEL in finish(call, "--no-import")["steps"][0]
    assert [name for name in MANIFESTS if "celery" in read(call, name)] == []
    for name in ("requirements.txt", "setup.cfg", "setup.py", "Dockerfile"):
        assert requirement in read(call, name)
    poetry, uv = (tomlkit.parse(read(call, f"{each}/pyproject.toml")) for each in ("poetry", "uv"))
    assert poetry["tool"]["poetry"]["dependencies"]["taskmq-py"] == location | {"extras": ["redis"]}
    assert uv["project"]["dependencies"] == [PIN]
    assert uv["tool"]["uv"].get("sources") == ({"taskmq-py": location} if source else None)
    assert finish(call, "--no-import")["changed"] == []
    assert call("check", "--to", "native", "--jobs", "1") == 0


@pytest.mark.parametrize("name", ["standard_fastapi", "standard_flask"])
def test_a_standard_project_is_finished_unaided(call, name):
    shutil.copytree(PROJECTS / name, call.folder, dirs_exist_ok=True)
    assert call("apply", "--to", "native", "--jobs", "1") == 0
    report = finish(call, "--no-import")
    assert (report["needs"], report["changed"]) == ([], ["requirements.txt"])


def test_the_known_extras_are_the_engines():
    engine = tomlkit.parse((Path(__file__).parents[2] / "taskmq_core/pyproject.toml").read_text())
    assert set(engine["project"]["optional-dependencies"]) == EXTRAS


def test_rabbitmq_and_its_store_get_drivers_and_the_rest_is_named(call):
    files = {
        "main.py": MAIN.replace(URL, "amqp://127.0.0.1:1?state=redis://127.0.0.1:1"),
        "requirements.txt": "celery[zstd]\n",
        "uv.lock": 'name = "celery"\n',
    }
    convert(call, files)
    steps = "\n".join(finish(call, "--no-import")["steps"])
    assert read(call, "requirements.txt") == f"taskmq-py[amqp,redis]{ENGINE_VERSIONS}\n"
    assert "zstd" in steps
    assert "uv lock" in steps


@pytest.mark.parametrize(
    ("name", "text", "reason"),
    [
        ("main.py", MAIN, "still a Celery app"),
        ("new.py", JOBS, "not converted yet"),
        ("new.py", "from celery import bootsteps\n\nbootsteps.Step\n", "TMQ190"),
        ("new.py", 'from main import app\n\napp.send_task("other.job")\n', "Celery message"),
        ("new.py", "from main import app as queue\n\nqueue.start()\n", "the celery command"),
        ("new.py", "import celery(\n", "fix or exclude"),
        ("test_x.py", "# TODO(taskmq-migrate TMQ172): adapt it\nx = 1\n", "delete the marker"),
        ("start.sh", "celery multi start one -A main\n", "TMQ150"),
        ("requirements-dev.txt", "celery-progress\n", "the original Celery"),
    ],
)
def test_nothing_changes_while_a_file_needs_celery(call, name, text, reason):
    convert(call, {})
    call.write(name, text)
    needs = finish(call, "--no-import")["needs"]
    assert any(reason in each["reason"] and each["place"].startswith(name) for each in needs), needs
    assert read(call, "requirements.txt").startswith("celery")


def test_check_only_reports_and_a_dirty_checkout_is_refused(call):
    convert(call, {})
    commit(call)
    call.write("notes.txt", "")
    assert finish(call, "--no-import", "--check")["changed"] == ["requirements.txt"]
    assert call("finish", "--no-import") == 4
    assert read(call, "requirements.txt").startswith("celery")


def test_installed_packages_show_what_comes_and_goes_with_celery(call):
    call.write("requirements.txt", "celery\nflask\nmailer\nsentry-sdk\nplugin\n")
    call.write("setup.cfg", "[metadata]\nname = Shop\n")
    call.write("web.py", "import click\nfrom dateutil import parser\n")
    installed = {
        "celery": ["click", "python-dateutil"],
        "Flask": ["click"],
        "plugin": ["shop"],
        "shop": ["celery"],
        "mailer": ["mailer-core"],
        "mailer_core": ["celery>=5"],
        "sentry-sdk": ['celery; extra == "celery"'],
    }
    needs = in_packages(call.folder, ["requirements.txt", "setup.cfg", "web.py"], installed, ())
    assert [(each.reason.split()[0], each.place) for each in needs] == [
        ("mailer", "requirements.txt"),
        ("python-dateutil", "web.py:2"),
    ]


OPTIONAL = """
try:
    from celery import shared_task
except ImportError:
    pass
else:
    @shared_task
    def send(): ...
"""


@pytest.mark.system
@pytest.mark.parametrize(
    ("library", "place"), [(OPTIONAL, "library.send"), ("import celery\n", "library.py:1")]
)
def test_libraries_and_foreign_schedules_keep_the_package(call, monkeypatch, library, place):
    monkeypatch.setenv("PYTHONPATH", str(call.write("../lib/library.py", library).parent))
    schedule = 'app.conf.beat_schedule = {"x": {"task": "other.job", "schedule": 5}}\n'
    convert(call, {"jobs.py": f"import library\n{JOBS}", "main.py": MAIN + schedule})
    assert {Path(each["place"]).name for each in finish(call)["needs"]} == {place, "other.job"}


@pytest.mark.system
def test_an_app_that_cannot_be_imported_changes_nothing(call):
    convert(call, {"jobs.py": f"import absent\n{JOBS}"})
    assert call("finish", "--jobs", "1") == 2
    assert "absent" in call.errors
    assert "--no-import" in call.errors
    assert read(call, "requirements.txt").startswith("celery")


def differences(call):
    call("verify", "--json")
    assert b":hunter2" not in call.output
    return [each["field"] for each in json.loads(call.output)["differences"]]


@pytest.mark.system
@pytest.mark.usefixtures("as_celery_5_7")
def test_the_plain_app_has_no_secret_and_verify_compares_it(call, monkeypatch):
    settings = (
        'task_time_limit = 9\ntask_routes = {"jobs.*": {"queue": "mail", "priority": 3}}\n'
        'beat_schedule = {"x": {"task": "jobs.send", "schedule": 5, "args": ["hunter2"]}}\n'
    )
    main = f'{MAIN}app.config_from_object("options")\napp.conf.result_expires = 2 * 60\n'
    convert(call, {"main.py": main, "options.py": settings})
    report = finish(call)
    assert b"hunter2" not in call.output
    assert "(celery, mail)" in "".join(report["wait_for"])
    assert "task_hard_timeout=options.task_time_limit" in report["plain_app"]
    assert "dead_letter_ttl=2 * 60" in report["plain_app"]
    commit(call)
    call.write("main.py", report["plain_app"])
    monkeypatch.setenv("TASKMQ_TRANSPORT", URL)
    assert differences(call) == []
    call.write("main.py", report["plain_app"].replace("wait_for_store=True,", ""))
    monkeypatch.setenv("TASKMQ_TRANSPORT", URL.replace("hunter2", "hunter22"))
    assert differences(call) == ["transport", "wait_for_store"]


@pytest.mark.system
def test_schedules_that_the_plain_app_lacks_are_named_without_their_arguments(call):
    main = f'{MAIN}app.conf.beat_schedule = {{"x": {{"task": "jobs.send", "schedule": 5}}}}\n'
    jobs = f'from main import app\n{JOBS}\napp.add_periodic_task(9, send.s("hunter2"))\n'
    convert(call, {"main.py": main, "jobs.py": jobs})
    plain = finish(call)["plain_app"]
    assert "hunter2" not in plain
    assert "TODO: add the schedules of ['jobs.send'] with" in plain


@pytest.mark.system
@pytest.mark.usefixtures("as_celery_5_7")
def test_a_django_project_gets_a_plain_app_that_reads_its_settings(call, monkeypatch):
    monkeypatch.setenv("REDIS_URL", URL)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
    shutil.copytree(PROJECTS / "standard_django", call.folder, dirs_exist_ok=True)
    assert call("apply", "--to", "native", "--jobs", "1") == 0
    plain = finish(call)["plain_app"]
    assert "transport=settings.CELERY_BROKER_URL" in plain
    commit(call)
    call.write("shop/celery.py", plain + read(call, "shop/celery.py").partition("_tasks()")[2])
    assert differences(call) == []


@pytest.mark.system
def test_the_setting_and_the_values_of_celery_56_outlast_the_celery_package(call):
    main = f'{MAIN}app.config_from_object("options", namespace="CELERY")\n'
    options = 'CELERY_BROKER_URL = "redis://127.0.0.1:1/2"\nCELERY_ALWAYS_EAGER = True\n'
    options += "CELERY_TASK_TIME_LIMIT = 9\n"
    pin = "celery[redis]==5.4.0\n"
    convert(call, {"main.py": main, "options.py": options, "requirements.txt": pin})
    plain = finish(call)["plain_app"]
    assert read(call, "requirements.txt") == f"{PIN}\n"
    assert 'CELERY_TASKMQ_REPLACES = "5.4"' in read(call, "options.py")
    assert "transport=options.CELERY_BROKER_URL" in plain
    assert "eager=" not in plain
    assert "pass --task-hard-timeout 9 to each worker" in plain
    commit(call)
    call.write("options.py", read(call, "options.py").replace("LIMIT = 9", "LIMIT = 8"))
    assert differences(call) == ["time_limit"]


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("chart/worker.yaml", "args:\n  - |\n    celery -A main {{ role }} -l info\n"),
        ("chart/_run.tpl", "command:\n  - celery\n  {{- toYaml .Values.args }}\n"),
        ("chart/values.tpl", "args:\n  - celery\n  - --app=main\n"),
        ("roles/worker.conf.j2", "command={{ venv }}/bin/celery {{ options }}\n"),
        ("fedora.j2", "celery-3 -A main worker\n"),
        ("roles/start.j2", "exec celery {{ options }}\n"),
        ("package.json", '{"scripts": {"worker": "celery worker"}}\n'),
        ("queue.tf", 'command = ["celery", "-A", var.app, var.role]\n'),
    ],
)
def test_a_plain_search_finds_each_command(call, name, text):
    convert(call, {})
    call.write(name, text)
    assert [each["place"].split(":")[0] for each in finish(call, "--no-import")["needs"]] == [name]
    call.write(name, text.replace("\n", "  # taskmq-migrate: ignore[TMQ150]\n"))
    assert finish(call, "--no-import")["needs"] == []


def test_prose_is_listed_and_does_not_keep_the_package(call):
    files = {
        "README.md": "Run `celery -A main worker`.\n",
        "play.yml": "- name: Restart celery worker\n  depends_on:\n    - celery\n    - flower\n",
        "notes.py": '"""Start it with:\n\n    celery -A main worker\n"""\n',
        "start.j2": "taskmq -A main.celery worker -Q celery --quiet\n",
    }
    convert(call, {})
    for name, text in files.items():
        call.write(name, text)
    report = finish(call, "--no-import")
    assert (report["needs"], report["mentions"]) == (
        [],
        ["README.md:1", "notes.py:3", "play.yml:1"],
    )


def test_the_call_forms_of_a_converted_app_do_not_keep_the_package(call):
    web = (
        "from celery import current_app\nfrom celery.result import AsyncResult\n"
        "def post(task):\n    current_app.send_task('jobs.send')\n"
        "    current_app.send_task(name='pack')\n    return AsyncResult(task.apply_async().id)\n"
    )
    convert(
        call, {"web.py": web, "jobs.py": f"{JOBS}@shared_task(name='pack')\ndef other(): ...\n"}
    )
    assert finish(call, "--no-import", "--check")["needs"] == []


def test_the_driver_of_the_store_is_required_to_the_end(call):
    files = {**MANIFESTS, "main.py": MAIN.replace(f'"{URL}"', "env('RABBITMQ_URL')")}
    convert(call, files, "--store", "env:JOBS", "--driver", "postgres")
    for name in ("requirements.txt", "setup.cfg", "setup.py", "uv/pyproject.toml"):
        assert "celery[redis,postgres]==" in read(call, name)
    assert tomlkit.parse(read(call, "Pipfile"))["packages"]["celery"]["extras"] == ["postgres"]
    finish(call, "--no-import")
    assert read(call, "requirements.txt") == f"taskmq-py[amqp,postgres,redis]{ENGINE_VERSIONS}\n"
