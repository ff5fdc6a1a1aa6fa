"""What the pages in ``docs/celery`` say is so."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path
from typing import Any

import pytest
from tests.launcher import run_command

from taskmq_celery.configuration.catalog import SETTINGS
from taskmq_celery.configuration.checks import NOT_USED

pytestmark = pytest.mark.integration

DOCS = Path(__file__).parents[3] / "docs" / "celery"


def blocks(page: str) -> list[str]:
    """The Python on a page."""
    found = re.findall(
        r"^( *)```python\n(.*?)^ *```$", (DOCS / page).read_text(), re.MULTILINE | re.DOTALL
    )
    return [re.sub(rf"^{indent}", "", code, flags=re.MULTILINE) for indent, code in found]


def run(folder: Path, code: str) -> None:
    environment = {
        **os.environ,
        "CELERY_BROKER_URL": "memory://",
        "CELERY_RESULT_BACKEND": "rpc://",
    }
    run_command(
        [sys.executable, "-c", code],
        cwd=folder,
        env=environment,
        timeout=30,
        check=True,
        preload="celery",
    )


def test_the_first_program_runs(program: Any) -> None:
    source, calls, _ = blocks("getting-started.md")
    program.write(source, "tasks.py")
    program.ready_worker(app="tasks")
    answers = re.sub(r"^(\w.*get\(.*\))  # (\d+)$", r"assert \1 == \2", calls, flags=re.MULTILINE)
    assert answers.count("assert") == 2
    assert program.ask(f"{answers}\nprint(1)") == 1


def test_the_testing_example_runs(tmp_path: Path) -> None:
    program, _, testing = blocks("getting-started.md")
    (tmp_path / "tasks.py").write_text(program)
    run(tmp_path, testing)


def test_every_ignored_setting_is_listed_with_its_reason() -> None:
    _, _, listed = (DOCS / "settings.md").read_text().partition("## Ignored settings")
    rows = dict(re.findall(r"^\| `(\w+)` \| (.*) \|$", listed, re.MULTILINE))
    assert rows == dict(NOT_USED)


def test_only_settings_that_exist_are_described() -> None:
    page = (DOCS / "settings.md").read_text()
    for name in re.findall(r"^\| `(\w+)`", page, re.MULTILINE):
        assert name in SETTINGS
