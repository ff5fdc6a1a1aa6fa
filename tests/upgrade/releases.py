"""Run programs on the source of a released commit, or on today's."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

FIRST, SECOND = RELEASES = ("3c5a88c", "81e3b94")
PROGRAMS = Path(__file__).parent / "programs"
SOURCE_FOLDERS = ("taskmq_core/src", "taskmq_celery/src")


def export(commit, folder):
    """Unpack a commit from this repository's history. Returns the value for ``PYTHONPATH``."""
    command = ["git", "archive", commit, *SOURCE_FOLDERS]
    archive = subprocess.run(command, cwd=PROGRAMS.parents[2], capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this checkout lacks commit {commit}: fetch the whole history")
    subprocess.run(["tar", "-x"], cwd=folder, input=archive.stdout, check=True)
    source = os.pathsep.join(str(folder / each) for each in SOURCE_FOLDERS)
    locate = "import celery, taskmq; print(celery.__file__, taskmq.__file__)"
    assert python("-c", locate, source=source).count(str(folder)) == 2
    return source


def python(*arguments, source="", cwd=None, **variables):
    """The output of a program; without ``source`` it runs on today's code."""
    environment = {**os.environ, "PYTHONPATH": source, **variables}
    command = [sys.executable, *arguments]
    return subprocess.check_output(command, env=environment, cwd=cwd, text=True, timeout=180)
