"""What was written for the released commit, or stored by it, works today."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.integration, pytest.mark.no_cover]

RELEASED = "3c5a88c"
HERE = Path(__file__).parent


@pytest.fixture(scope="module")
def released(tmp_path_factory):
    """The folder with the released engine's source, from this repository's history."""
    folder = tmp_path_factory.mktemp("released")
    command = ["git", "archive", RELEASED, "taskmq_core/src"]
    archive = subprocess.run(command, cwd=HERE.parents[1], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks commit {RELEASED}: fetch the whole history")
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    source = folder / "taskmq_core" / "src"
    assert str(source) in python("-c", "import taskmq; print(taskmq.__file__)", source=source)
    return source


def python(*arguments, source=None):
    environment = {**os.environ, "PYTHONPATH": str(source or "")}
    return subprocess.check_output([sys.executable, *arguments], env=environment, text=True)


@pytest.mark.parametrize("store", ["sqlite", "redis", "postgres"])
def test_a_released_store_opens_whole(request, released, tmp_path, store):
    url = f"sqlite:///{tmp_path}/jobs.db"
    if store != "sqlite":
        url = request.getfixturevalue(f"{store}_url")
    python(HERE / "programs" / "store.py", "write", url, source=released)
    assert python(HERE / "programs" / "store.py", "drain", url) == ""


def test_released_names_parameters_and_flags_are_still_there(released):
    before = set(python(HERE / "programs" / "surface.py", source=released).splitlines())
    assert {"taskmq.Task.submit(eta=)", "taskmq dlq list --limit"} <= before
    assert before - set(python(HERE / "programs" / "surface.py").splitlines()) == set()


def test_released_top_level_modules_still_import_with_their_names(released):
    listing = """
import importlib, pkgutil, taskmq
for each in pkgutil.iter_modules(taskmq.__path__):
    if not each.name.startswith("_"):
        module = importlib.import_module(f"taskmq.{each.name}")
        print(*(f"{module.__name__}:{name}" for name in getattr(module, "__all__", ())))
"""
    names = python("-c", listing, source=released).split()
    assert "taskmq.sealing:Sealer" in names
    python("-c", "import pkgutil, sys; [*map(pkgutil.resolve_name, sys.argv[1:])]", *names)
