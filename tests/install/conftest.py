import shutil
import sys
from pathlib import Path

import pytest
from tests.install.sandbox import Sandbox, run

TOP = Path(__file__).parents[2]
RELEASED = "3c5a88c"


@pytest.fixture
def sandbox(tmp_path):
    return Sandbox(tmp_path)


@pytest.fixture(scope="session")
def sources(tmp_path_factory):
    """Installer arguments for each way to get taskmq, made from a copy of the working tree."""
    clone, dist = tmp_path_factory.mktemp("clone"), tmp_path_factory.mktemp("dist")
    for name in ("taskmq_core", "taskmq_celery"):
        shutil.copytree(TOP / name, clone / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(TOP / name, clone)
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "Snapshot"]):
        run("git", *identity, *arguments, cwd=clone)
    for folder in (clone, clone / "taskmq_core", clone / "taskmq_celery"):
        run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", dist, cwd=folder)
    return {
        "clone": [clone],
        "git": [f"git+{clone.as_uri()}"],
        "wheel": sorted(dist.glob("celery-*.whl")),
        "all-wheels": sorted(dist.glob("*.whl")),
        "folders": folders(clone),
    }


@pytest.fixture(scope="session")
def released_folders(tmp_path_factory):
    """The three folders of the last commit at which `celery` held only metadata."""
    if not (TOP / ".git").exists() or RELEASED not in run("git", "rev-list", "HEAD", cwd=TOP):
        pytest.skip(f"this checkout's history does not reach {RELEASED}")
    folder = tmp_path_factory.mktemp("released")
    run("git", "archive", "--output", folder / "source.tar", RELEASED, cwd=TOP)
    run("tar", "xf", "source.tar", cwd=folder)
    return folders(folder)


def folders(clone):
    return [clone / "taskmq_core", clone / "taskmq_celery", clone / "taskmq_celery" / "provider"]
