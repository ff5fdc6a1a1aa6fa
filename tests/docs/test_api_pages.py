"""The API pages show every public name, and the examples in their docstrings run and render."""

import dataclasses
import inspect
import os
import pkgutil
import re
import subprocess
import sys

import pytest
from tests.docs.api_pages import ENTRY, FOLDER, MEMBERS, examples, shown_objects

import taskmq
from taskmq import TaskPolicy

TOP = FOLDER.parents[2]


def test_every_public_name_is_on_a_page() -> None:
    shown = {id(each) for each in shown_objects().values()}
    names = set(taskmq.__all__) - {"__version__"}
    assert {name for name in names if id(getattr(taskmq, name)) not in shown} == set()


def test_every_class_and_module_lists_its_members() -> None:
    pages = "".join(page.read_text() for page in FOLDER.glob("*.md"))
    unlisted = {
        path: pkgutil.resolve_name(path)
        for path, options in ENTRY.findall(pages)
        if not MEMBERS.search(options)
    }
    assert [
        path for path, each in unlisted.items() if inspect.isclass(each) or inspect.ismodule(each)
    ] == []


def test_the_table_of_task_options_has_every_option() -> None:
    rows = re.findall(r"^ *\| (`.*?) \|", (FOLDER / "tasks.md").read_text(), re.MULTILINE)
    named = re.findall(r"`(\w+)`", " ".join(rows))
    assert sorted(named) == sorted(field.name for field in dataclasses.fields(TaskPolicy))


def test_no_example_renders_as_a_block_quote() -> None:
    """The extension fences only a paragraph that starts with a prompt."""
    assert "extensions: [tools/griffe_extensions.py]" in (TOP / "mkdocs.yml").read_text()
    unfenced = [
        name
        for name, text in examples().items()
        for paragraph in text.split("\n\n")
        if ">>>" in paragraph and not paragraph.startswith(">>> ")
    ]
    assert unfenced == []


@pytest.mark.integration
def test_the_examples_run(redis_url, tmp_path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.docs.docstring_examples", redis_url],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(TOP)},
        capture_output=True,
        text=True,
        timeout=50,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.search(r"(\d+) examples, 0 failed", done.stdout)[1]) >= len(examples()) > 50
