"""The installed commands on Windows: imports, help texts and the codemod."""

import shutil

import pytest
from tests.windows.import_all import PACKAGES
from tests.windows.wine import ROOT

# One process for each program, since Wine starts Python slowly.
CLICK_HELP = """
    import importlib
    module, name = {entry!r}.split(":")
    def show(command, words):
        assert root.main([*words, "--help"], standalone_mode=False) in (0, None)
        for word, below in getattr(command, "commands", {{}}).items():
            show(below, [*words, word])
    root = getattr(importlib.import_module(module), name)
    show(root, [])
"""
ARGPARSE_HELP = """
    import argparse
    from taskmq.cli.main import build_parser
    def show(parser):
        parser.print_help()
        for action in parser._actions:
            if isinstance(action, argparse._SubParsersAction):
                for below in action.choices.values():
                    show(below)
    show(build_parser())
"""


def test_the_wheels_have_their_dependencies(windows):
    windows.run("python", "-m", "pip", "check")


@pytest.mark.parametrize("package", PACKAGES)
def test_every_module_is_imported(windows, package):
    shutil.copy(ROOT / "tests" / "windows" / "import_all.py", windows.folder)
    assert package in windows.run("python", "import_all.py", package).split()


@pytest.mark.parametrize(
    ("command", "program", "expected"),
    [
        ("celery", CLICK_HELP.format(entry="celery.bin.celery:celery"), "--max-interval"),
        ("taskmq-migrate", CLICK_HELP.format(entry="taskmq_migrate.cli.main:cli"), "--allow-dirty"),
        ("taskmq", ARGPARSE_HELP, "taskmq dlq replay"),
    ],
    ids=["celery", "taskmq-migrate", "taskmq"],
)
def test_help_of_every_command(windows, command, program, expected):
    assert "usage:" in windows.run(command, "--help").lower()
    assert expected in windows.python(program)


def test_the_codemod_converts_a_project_and_undoes_that(windows):
    (windows.folder / "shop").mkdir()
    windows.write("shop/__init__.py", "")
    windows.write("requirements.txt", "celery==5.3.6\n")
    windows.write(
        "shop/tasks.py",
        """\
        from celery import Celery

        app = Celery("shop", broker="redis://127.0.0.1:1/0")


        @app.task(max_retries=2)
        def greet(name):
            return "こんにちは " + name


        def welcome():
            greet.apply_async(("Zoë → ✓",), countdown=5)
        """,
    )
    source = windows.folder / "shop" / "tasks.py"
    before = source.read_bytes()
    windows.run("taskmq-migrate", "rules")
    windows.run("taskmq-migrate", "explain", "TMQ110")
    windows.run("taskmq-migrate", "doctor")
    assert "shop/tasks.py" in windows.run("taskmq-migrate", "plan")
    assert "shop/tasks.py" in windows.run("taskmq-migrate", "check", "--to", "native", code=1)
    assert "+++ b/shop/tasks.py" in windows.run("taskmq-migrate", "diff", "--to", "native", code=1)
    windows.run("taskmq-migrate", "apply", "--to", "native", r"shop\tasks.py")
    after = source.read_bytes()
    assert b"taskmq" in after
    assert "こんにちは".encode() in after
    assert after.count(b"\n") == after.count(b"\r\n")
    windows.run("taskmq-migrate", "verify")
    windows.run("taskmq-migrate", "undo")
    assert source.read_bytes() == before
