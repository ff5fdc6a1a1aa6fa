"""`--to shim` leaves requirements that install. tests/install runs the real installers."""

import json

import pytest
import tomlkit
from tests.migrate.test_commands import Call
from tests.migrate.tools import shim

from taskmq_migrate.environment.source import WHEEL
from taskmq_migrate.requirements.dependencies import RELEASE
from taskmq_migrate.requirements.dependencies import SHIM_VERSIONS as PIN
from taskmq_migrate.requirements.pins import conflicts

URL = "https://example.org/queue.git"
PROJECT = '[project]\nname = "shop"\ndependencies = ["celery[redis]>=5"]\n'


@pytest.fixture
def call(tmp_path):
    call = Call(tmp_path)
    call.write(f"wheels/{WHEEL}", "")
    return call


def converted(call, name, text, source):
    path = call.write(name, text)
    assert call("apply", "--to", "shim", "--source", source) == 0, call.output
    assert call("check", "--to", "shim", "--source", source) == 0, "a second run changes it"
    return path.read_bytes().decode()


@pytest.mark.parametrize(
    ("pin", "expected"),
    [
        *[(each, True) for each in ("==4.6.11", "<5.3", "~=5.2.0", "^4.6", "~5.2", "5.2.*")],
        *[(each, False) for each in ("", "*", ">5.5,<5.6", "^5.1", "==5.3.*", "^4 || ^5", "<5.4")],
    ],
)
def test_a_pin_conflicts_if_it_excludes_every_supported_version(pin, expected):
    assert conflicts(pin, ">=5.3.4") is expected


@pytest.mark.parametrize(
    ("name", "before", "after"),
    [
        ("constraints.txt", "kombu==4.6 ; os_name=='nt'\n", "kombu>=5.3.4 ; os_name=='nt'\n"),
        ("requirements.txt", "celery[redis]==5.6.3+taskmq.0.2.0\n", f"celery[redis]{PIN}\n"),
        ("requirements.txt", "celery==5.6.3+taskmq.99.0\n", "celery==5.6.3+taskmq.99.0\n"),
        (
            "Pipfile",
            '[packages]\ncelery = "==5.6.3+taskmq.0.2.0"\n',
            f'[packages]\ncelery = "{PIN}"\n',
        ),
        ("requirements.txt", "click==7.0\n", "click==7.0\n"),
        ("requirements.txt", "celery-types\n", "celery-types\n"),
        ("requirements.txt", "-r base.txt\nflower\n", "-r base.txt\nflower\n"),
        ("requirements.txt", "sentry-sdk[celery]\r\n", f"celery{PIN}\r\nsentry-sdk[celery]\r\n"),
        ("Pipfile", '[packages]\nflower = "*"\n', f'[packages]\ncelery = "{PIN}"\nflower = "*"\n'),
        (
            "pyproject.toml",
            "[project]\nkeywords = ['vine<5']\ndependencies = [\n  'flower',\n"
            "  'vine<5',  # a\n]\n",
            f"[project]\nkeywords = ['vine<5']\ndependencies = [\n  'celery{PIN}',\n  'flower',\n"
            "  'vine>=5.1,<6',  # a\n]\n",
        ),
        (
            "pyproject.toml",
            '[tool.poetry.dependencies.Celery]\nversion = "^5"\n',
            f'[tool.poetry.dependencies.Celery]\nversion = "{PIN}"\n',
        ),
        (
            "a.py",
            "from celery.task import task\n\njob = task\njob(f)\n",
            "from celery import shared_task\n\njob = shared_task\njob(f)\n",
        ),
    ],
)
def test_rewrites(name, before, after):
    assert shim(before, name) == after


def test_a_wheel_folder_is_relative_to_the_requirements_file(call):
    after = converted(call, "requirements/base.txt", "six\r\ncelery\r\n", "wheels")
    assert after == f"six\r\n--find-links ../wheels\r\ncelery{PIN}\r\n"


@pytest.mark.parametrize(
    ("name", "before", "after"),
    [
        (
            "requirements.txt",
            "celery[redis]; os_name=='nt'\n",
            "celery[redis] @ {} ; os_name=='nt'  # taskmq build\n",
        ),
        ("Dockerfile", "RUN pip install celery\n", 'RUN pip install "celery @ {}"\n'),
        ("pyproject.toml", PROJECT, PROJECT.replace(">=5", " @ {}")),
    ],
)
def test_a_git_url_becomes_a_direct_reference(call, name, before, after):
    assert converted(call, name, before, f"{URL}@v1") == after.format(f"git+{URL}@v1")


@pytest.mark.parametrize(
    ("lock", "tool", "table"),
    [("uv.lock", "uv", "sources"), ("poetry.lock", "poetry", "dependencies")],
)
def test_a_locked_project_gets_a_source_and_a_command(call, lock, tool, table):
    call.write(lock, '[[package]]\nname = "celery"\nversion = "5.4.0"\n')
    data = tomlkit.parse(converted(call, "pyproject.toml", PROJECT, f"git+{URL}@v1"))
    assert data["tool"][tool][table]["celery"] == {"git": URL, "rev": "v1"}
    assert f"run `{tool} lock".encode() in call.output
    call.write(lock, f'[[package]]\nname = "celery"\nversion = "{PIN[2:]}"\n')
    call("check", "--to", "shim")
    assert b"lock" not in call.output


def test_a_pipfile_keeps_its_extras(call):
    call.write("Pipfile.lock", json.dumps({"default": {"celery": {"version": "==5.4.0"}}}))
    data = tomlkit.parse(
        converted(call, "Pipfile", '[packages]\ncelery = {extras = ["redis"]}\n', URL)
    )
    assert data["packages"]["celery"] == {"git": URL, "extras": ["redis"]}
    assert b"pipenv lock" in call.output


def test_each_of_several_poetry_constraints_gets_the_source(call):
    entries = '{version = "^5", python = ">=3.8"},\n{version = "^4", python = "<3.8"},\n'
    text = f"[tool.poetry.dependencies]\ncelery = [\n{entries}]\n"
    assert converted(call, "pyproject.toml", text, URL).count(f'git = "{URL}"') == 2


def test_hashed_requirements_are_left_to_their_compiler(call):
    pins = "celery==4.4.7 \\\n    --hash=sha256:00\nkombu==4.6.11 \\\n    --hash=sha256:11\n"
    header = "#    pip-compile --generate-hashes base.in\n"
    assert converted(call, "requirements.txt", header + pins, "wheels").endswith(pins)
    assert b"run `pip-compile --generate-hashes base.in`" in call.output


SOURCED = [
    ("requirements.txt", "celery[redis]\n"),
    ("pyproject.toml", PROJECT + "[tool.uv]\n"),
    ("pyproject.toml", PROJECT),
    ("pyproject.toml", '[tool.poetry.dependencies]\ncelery = {version = "^5", extras = ["a"]}\n'),
    ("Pipfile", '[packages]\ncelery = "*"\n'),
    ("setup.py", "from setuptools import setup\nsetup(install_requires=['celery'])\n"),
    ("Dockerfile", "FROM python\nRUN pip install celery==5.4.0\n"),
]


@pytest.mark.parametrize(("name", "text"), SOURCED)
def test_a_project_on_an_earlier_wheel_moves_to_this_release(call, name, text):
    current = converted(call, name, text, "wheels")
    path = call.write(name, current.replace(f"taskmq.{RELEASE}", "taskmq.0.2.0"))
    assert call("check", "--to", "shim") == 1
    call("apply", "--to", "shim")
    assert path.read_text() == current
    assert (b"beside the earlier wheel" in call.output) is (WHEEL in current)


@pytest.mark.parametrize(("name", "text"), SOURCED)
@pytest.mark.parametrize("earlier", ["@v0.2", ""])
def test_an_earlier_revision_is_replaced_or_reported(call, name, text, earlier):
    url = "https://example.org/taskmq.git"
    before = converted(call, name, text, url + earlier)
    assert b"another revision" not in call.output
    after = converted(call, name, before, f"{url}@v0.3")
    assert ("v0.3" in after) is not (b"another revision than v0.3" in call.output)
    assert ("v0.3" in after) is ("[tool.uv]" in text)


@pytest.mark.parametrize(
    "line",
    [
        "./wheels/{} --hash=sha256:00",
        "./wheels/{} \\\n    --hash=sha256:00",
        "celery @ https://example.org/0.2.0/{}",
    ],
)
@pytest.mark.parametrize("plus", ["+", "%2B"])
def test_an_earlier_wheel_with_a_hash_or_a_url_is_only_reported(call, line, plus):
    text = line.format(f"celery-5.6.3{plus}taskmq.0.2.0-py3-none-any.whl") + "\n"
    assert converted(call, "requirements.txt", text, "wheels") == text
    assert b"installs an earlier release" in call.output


def test_the_source_can_be_a_setting_or_come_later(call):
    path = call.write("requirements.txt", "celery\n")
    call("apply", "--to", "shim")
    assert "--source" in call.errors
    call.write("pyproject.toml", '[tool.taskmq-migrate]\nsource = "wheels"\n')
    call("apply", "--to", "shim")
    assert path.read_text() == f"--find-links wheels\ncelery{PIN}\n"


@pytest.mark.parametrize("source", ["missing", "https://me:secret@example.org/a.git", "ftp://a/b"])
def test_a_bad_source_is_refused(call, source):
    path = call.write("requirements.txt", "celery\n")
    assert call("apply", "--to", "shim", "--source", source) == 4
    assert "--source" in call.errors
    assert "secret" not in call.errors
    assert path.read_text() == "celery\n"


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("kombu==5.2.4\nredis==4.5.4\n", "kombu>=5.3.4,<5.7\nredis==4.5.4\n"),
        ("kombu>=5.4\nredis~=5.2\n", "kombu>=5.4,<5.7\nredis~=5.2\n"),
        ("redis==5.2.1\n", "kombu>=5.3.4,<5.7\nredis==5.2.1\n"),
        ("kombu==5.5.4\nredis==5.2.1\n", "kombu==5.5.4\nredis==5.2.1\n"),
        ("kombu==5.2.4\nredis>=4.6\n", "kombu>=5.3.4\nredis>=4.6\n"),
    ],
)
def test_kombu_stays_at_a_release_that_accepts_the_pinned_redis(before, after):
    assert shim(f"celery\n{before}", "requirements.txt") == f"celery{PIN}\n{after}"


def test_a_lifted_pin_is_named(call):
    call.write("requirements.txt", "celery\nclick==7.1.2\n")
    assert call("apply", "--to", "shim") == 0
    assert b"requirements.txt:2:1: TMQ007 reported taskmq needs click>=8.1.2" in call.output


def test_the_last_step_names_other_commands_and_the_stale_lock_file(call):
    app = "from celery import Celery\n\napp = Celery(broker='redis://db')\n\n\n"
    call.write("shop.py", f"{app}@app.task\ndef one(): ...\n")
    call.write("package.json", '{"scripts": {\n"dev": "nodemon --exec celery -A shop worker"}}')
    call.write("pyproject.toml", f'[project]\ndependencies = ["celery{PIN}", "flower"]\n')
    call.write("uv.lock", "")
    assert call("apply", "--to", "native") == 0, call.output
    assert b"package.json:2:1: TMQ150 reported" in call.output
    assert b"uv.lock:1:1: TMQ002 reported the requirements change" in call.output
