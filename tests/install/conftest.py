import shutil
import sys
from pathlib import Path

import pytest
from tests.install.sandbox import Sandbox, run
from tests.upgrade.releases import FIRST, RELEASES, unpack

TOP = Path(__file__).parents[2]


@pytest.fixture
def sandbox(tmp_path):
    return Sandbox(tmp_path)


@pytest.fixture(scope="session")
def sources(tmp_path_factory):
    """Installer arguments for each way to get taskmq, made from a copy of the working tree."""
    clone, dist = tmp_path_factory.mktemp("clone"), tmp_path_factory.mktemp("dist")
    for name in ("taskmq_core", "taskmq_celery", "migrate"):
        shutil.copytree(TOP / name, clone / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md", "LICENSE"):
        shutil.copy(TOP / name, clone)
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "--no-gpg-sign", "-m", "Snapshot"]):
        run("git", *identity, *arguments, cwd=clone)
    wheels = build_wheels(clone, dist)
    return {
        "clone": [clone],
        "git": [f"git+{clone.as_uri()}"],
        "wheel": sorted(dist.glob("celery-*.whl")),
        "all-wheels": wheels,
        "folders": folders(clone),
    }


@pytest.fixture(scope="session")
def released_folders(tmp_path_factory):
    """The three folders of the last commit at which `celery` held only metadata."""
    return folders(unpack(FIRST, tmp_path_factory.mktemp("released")))


@pytest.fixture
def last_released_wheels(tmp_path_factory):
    clone = unpack(RELEASES[-1], tmp_path_factory.mktemp("released"))
    return build_wheels(clone, clone / "dist")


def build_wheels(clone, dist):
    for name in (".", "taskmq_core", "taskmq_celery", "migrate"):
        run(sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", dist, cwd=clone / name)
    return sorted(dist.glob("*.whl"))


def folders(clone):
    return [clone / "taskmq_core", clone / "taskmq_celery", clone / "taskmq_celery" / "provider"]
