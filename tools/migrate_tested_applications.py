"""Convert real Django apps, and check that the tests that passed on Celery still pass.

    make dist && .venv/bin/python tools/migrate_tested_applications.py [application ...]

Each sdist is fetched into .cache/. Its tests run three times in an environment of its own: on
Celery, after ``--to shim`` with taskmq's wheel installed, and after ``--to native``. An app that
ships no test project gets a minimal one with an eager Celery app. Needs Python 3.12 and a network.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree

from taskmq_migrate.model import Target
from taskmq_migrate.output.writing import write
from taskmq_migrate.planning.plan import TaskState
from taskmq_migrate.project import Run, run
from taskmq_migrate.registry import select

TOP = Path(__file__).resolve().parent.parent
CACHE = TOP / ".cache" / "tested-applications"
SITE = """
from celery import Celery

app = Celery("testsite")
app.config_from_object("django.conf:settings", namespace="CELERY")
CELERY_BROKER_URL = "memory://"
CELERY_TASK_ALWAYS_EAGER = True
SECRET_KEY = "test"
USE_TZ = True
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"]
"""
ONCE = {"backend": "celery_once.backends.File", "settings": {"location": "locks"}}
ESI = """
ESI_SSO_CLIENT_ID = ESI_SSO_CLIENT_SECRET = "test"
ESI_SSO_CALLBACK_URL = "http://127.0.0.1/sso/callback"
ESI_USER_CONTACT_EMAIL = "test@example.com"
INSTALLED_APPS += ["esi"]
"""


@dataclass(frozen=True)
class Application:
    """``settings`` names the app's own settings module; without it, ``site`` is added to `SITE`."""

    version: str
    tests: tuple[str, ...]
    requirements: tuple[str, ...] = ()
    settings: str = ""
    site: str = ""


APPLICATIONS = {
    "django-esi": Application(
        "9.9.0", ("esi/tests/test_tasks.py",), ("factory-boy", "requests-mock"), site=ESI
    ),
    "django-eveuniverse": Application(
        "2.2.0",
        ("eveuniverse/tests/test_tasks.py",),
        ("factory-boy", "pookx"),
        site=f'{ESI}INSTALLED_APPS += ["eveuniverse"]\nCELERY_ONCE = {ONCE!r}\n',
    ),
    "django-user-tasks": Application(
        "4.0.0",
        tuple(f"tests/test_{name}.py" for name in ("models", "signals", "tasks")),
        ("mock", "packaging", "rules", "testfixtures"),
        site='INSTALLED_APPS += ["user_tasks"]\nCELERY_TASK_ALWAYS_EAGER = False\n',
    ),
    "event-tracking": Application(
        "4.1.5",
        ("src/eventtracking/tests", "src/eventtracking/backends/tests/test_async_routing.py"),
        ("ddt", "mock"),
        settings="eventtracking.django.tests.settings",
    ),
    "taxonomy-connector": Application(
        "4.2.0",
        tuple(f"tests/test_{name}.py" for name in ("models", "signals", "tasks")),
        ("ddt", "django<6", "factory-boy", "mock", "responses", "testfixtures"),
        settings="test_settings",
    ),
}


def uv(*arguments: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "uv", "--quiet", *arguments], check=True)


def unpack(name: str, version: str, folder: Path) -> Path:
    """The source tree of a release."""
    archives = CACHE / name
    if not archives.exists():
        download = ["download", "--quiet", "--no-deps", "--ignore-requires-python", "--no-binary"]
        command = [*download, name, "--dest", str(archives), f"{name}=={version}"]
        subprocess.run([sys.executable, "-m", "pip", *command], check=True)
    with tarfile.open(next(archives.iterdir())) as sdist:
        sdist.extractall(folder, filter="data")
    return next(folder.iterdir())


def passing(python: Path, root: Path, application: Application) -> set[str]:
    """Run the tests; return the names of those that pass."""
    report = python.parent / "report.xml"
    environment = os.environ | {
        "DJANGO_SETTINGS_MODULE": application.settings or "testsite",
        "PYTHONPATH": os.pathsep.join((".", "src")),
    }
    options = ["-q", "-p", "no:cacheprovider", "-o", "addopts=", f"--junitxml={report}"]
    command = [str(python), "-m", "pytest", *options, *application.tests]
    done = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True)
    (CACHE / f"{root.name}.log").write_text(done.stdout + done.stderr)
    if not report.exists():
        return set()
    cases = ElementTree.parse(report).iter("testcase")  # noqa: S314  # pytest wrote it
    report.unlink()
    return {f"{each.get('classname')}.{each.get('name')}" for each in cases if not len(each)}


def convert(root: Path, target: Target) -> tuple[int, int]:
    """Convert the tree; return how many of its tasks are native afterwards, and their number."""
    plan = Run(root, (root,), select(target))
    if problems := write(root, run(plan).changes):
        sys.exit(f"{root.name}: {problems}")
    again = run(plan)
    if again.changes or again.failed:
        sys.exit(f"{root.name}: a second run changes something, or a file failed")
    return (again.plan.count(TaskState.NATIVE), len(again.plan.tasks)) if again.plan else (0, 0)


def check(name: str, application: Application) -> bool:
    """Print an application's row; return whether its tests still pass."""
    with tempfile.TemporaryDirectory() as folder:
        root = unpack(name, application.version, Path(folder))
        if not application.settings:
            (root / "testsite.py").write_text(SITE + application.site)
        python = Path(folder, "venv", "bin", "python")
        uv("venv", "--python", "3.12", python.parents[1])
        wanted = (f"{name}=={application.version}", "pytest-django", *application.requirements)
        uv("pip", "install", "--python", python, *wanted)
        uv("pip", "uninstall", "--python", python, name)
        before = passing(python, root, application)
        convert(root, Target.SHIM)
        uv(
            "pip",
            "install",
            "--python",
            python,
            "--reinstall-package",
            "celery",
            *TOP.glob("dist/celery-*.whl"),
        )
        on_shim = passing(python, root, application)
        native, tasks = convert(root, Target.NATIVE)
        after = passing(python, root, application)
    counts = f"{len(before)} | {len(before & on_shim)} | {len(before & after)}"
    print(f"| {name} {application.version} | {counts} | {native} of {tasks} |", flush=True)
    for test in sorted(before - (on_shim & after)):
        print(f"  broken: {test}")
    return bool(before) and before <= on_shim & after


def main(names: list[str]) -> int:
    print("| application | pass on Celery | on the shim | after --to native | native tasks |")
    outcomes = [check(name, APPLICATIONS[name]) for name in names or APPLICATIONS]
    return int(not all(outcomes))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
