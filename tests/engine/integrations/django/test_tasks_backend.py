"""The django.tasks backend. It needs Django 6, and so Python 3.12."""

import subprocess
import sys
from pathlib import Path

import django
import pytest

CORE = Path(__file__).parents[4] / "taskmq_core"
UV = Path(sys.executable).with_name("uv")


def pass_backend_cases(project, url):
    project.settings_module = "settings_with_tasks"
    project.configure(TASKMQ={"TRANSPORT": url, "INCLUDE": ["shop.framework_tasks"]})
    project.pass_cases("cases_tasks_backend.py")


@pytest.mark.skipif(django.VERSION < (6, 0), reason="django.tasks needs Django 6")
def test_with_the_installed_django(project):
    pass_backend_cases(project, "sqlite:///jobs.db")


@pytest.fixture(scope="module", params=["6.0", "6.1"])
def django_6_python(request, tmp_path_factory):
    """The interpreter of a new environment with that Django release."""
    versions = Path.home().glob(".pyenv/versions/3.1[2-4].*/bin/python")
    folder = tmp_path_factory.mktemp("django6")
    command = [UV, "venv", "-q", "--no-python-downloads", folder, "--python"]
    if all(subprocess.run([*command, each]).returncode for each in (">=3.12", *versions)):
        pytest.skip("Django 6 needs Python 3.12 or newer")
    python = folder / "bin" / "python"
    packages = [f"{CORE}[redis,postgres]", f"django=={request.param}.*", "pytest"]
    install = [UV, "pip", "install", "-q", "--python", python, "--refresh-package", "taskmq-py"]
    subprocess.run([*install, *packages], check=True)
    return python


@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_with_django_6(project, django_6_python, store, request):
    project.python = django_6_python
    url = "sqlite:///jobs.db" if store == "sqlite" else request.getfixturevalue(f"{store}_url")
    pass_backend_cases(project, url)
