"""The codemod's released import paths still work after its modules moved into packages."""

import importlib
from pathlib import Path

import pytest
from tests.upgrade.releases import THIRD, python, unpack

import taskmq_migrate
from taskmq_migrate._moved_modules import MOVED


def test_released_top_level_modules_still_import(tmp_path):
    package = "migrate/src/taskmq_migrate"
    released = (unpack(THIRD, tmp_path, package) / package).glob("[!_]*.py")
    names = [f"taskmq_migrate.{path.stem}" for path in released]
    assert set(MOVED) <= set(names)
    python("-c", f"import {', '.join(names)}")


@pytest.mark.parametrize(("old", "new"), MOVED.items())
def test_a_released_path_names_the_moved_module(old, new):
    module = importlib.import_module(old)
    assert module is importlib.import_module(new)
    assert module.__spec__.name == new


def test_a_file_left_by_an_upgrade_is_ignored(tmp_path):
    (tmp_path / "facts.py").write_text("raise RuntimeError('the old file was imported')")
    program = f"""
import taskmq_migrate
taskmq_migrate.__path__.append({str(tmp_path)!r})
from taskmq_migrate import facts
print(facts.__file__)
"""
    moved = Path(taskmq_migrate.__file__).parent / "index" / "facts.py"
    assert python("-c", program).strip() == str(moved)
