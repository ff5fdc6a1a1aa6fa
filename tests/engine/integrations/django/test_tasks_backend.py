"""The django.tasks backend. It needs Django 6, and so Python 3.12."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from environment import interpreters
from tests.conftest import unavailable

CORE = Path(__file__).parents[4] / "taskmq_core"
UV = Path(sys.executable).with_name("uv")


@pytest.fixture(scope="module")
def recent_python(tmp_path_factory):
    """A Python of 3.12 or newer: one on this machine, or else one from conda-forge."""
    for each in interpreters():
        if each.version not in ("3.10", "3.11"):
            return each.path
    if shutil.which("micromamba") is None:
        unavailable("Django 6 needs Python 3.12 or newer: install one, or micromamba")
    prefix = tmp_path_factory.mktemp("conda") / "python"
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", prefix]
    subprocess.run([*create, "--channel", "conda-forge", "python=3.12"], check=True)
    return prefix / "bin" / "python"


@pytest.fixture(scope="module", params=[pytest.param("6.0", marks=pytest.mark.extended), "6.1"])
def django_6_python(request, recent_python, tmp_path_factory):
    """The interpreter of a new environment with that Django release."""
    folder = tmp_path_factory.mktemp("django6")
    subprocess.run([UV, "venv", "-q", "--python", recent_python, folder], check=True)
    python = folder / "bin" / "python"
    packages = [f"--editable={CORE}[redis,postgres]", f"django=={request.param}.*", "pytest"]
    install = [UV, "pip", "install", "-q", "--python", python, "--refresh-package", "taskmq-py"]
    subprocess.run([*install, *packages], check=True)
    return python


@pytest.mark.parametrize(
    "store",
    [
        pytest.param("sqlite", marks=pytest.mark.extended),
        pytest.param("redis", marks=pytest.mark.extended),
        "postgres",
    ],
)
def test_the_backend_works_with_django_6(project, django_6_python, store, request):
    project.python = django_6_python
    url = "sqlite:///jobs.db" if store == "sqlite" else request.getfixturevalue(f"{store}_url")
    project.settings_module = "settings_with_tasks"
    project.configure(TASKMQ={"TRANSPORT": url, "INCLUDE": ["shop.framework_tasks"]})
    project.pass_cases("cases_tasks_backend.py")
