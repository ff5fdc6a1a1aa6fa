"""Code that recognizes a worker by its program does so under both commands."""

from types import SimpleNamespace

import pytest
from tests.migrate.tools import migrate


def convert(code):
    return migrate({"role.py": f"{code}\n"}, to="native", planned=False).text


@pytest.mark.parametrize(
    "code",
    [
        'out = "celery" in sys.argv',
        'out = not "celery" not in sys.argv[0]',
        'out = sys.argv[0].endswith("celery") and "worker" in sys.argv',
        'out = not (sys.argv[0] != "celery")',
        'out = sys.argv[:2] == ["celery", "worker"]',
        'out = sys.argv[0] in ("celery", "flower")',
        'out = any("celery" in each for each in sys.argv)',
    ],
)
def test_both_programs_are_recognized(code):
    text = convert(code)
    assert convert(text.rstrip()) == text
    for program in ("celery", "taskmq", "gunicorn"):
        names = {"sys": SimpleNamespace(argv=[program, "worker"])}
        exec(text, names)  # noqa: S102  # written by the test
        assert names["out"] is (program != "gunicorn")


@pytest.mark.parametrize(
    "code",
    [
        'sys.argv[0].find("celery") >= 0',
        'any(n in sys.argv[0] for n in ["celery"])',
        '"ForkPoolWorker" in process.name',
    ],
)
def test_other_tests_are_marked(code):
    assert "TMQ153" in convert(code)


@pytest.mark.parametrize("code", ['sys.argv[1] == "celery"', 'sys.argv and queue == "celery"'])
def test_other_uses_of_the_word_stay(code):
    assert convert(code) == f"{code}\n"


def test_a_name_that_may_come_from_the_command_line_is_marked():
    run = migrate({"role.py": 'name = sys.argv[0]\nout = name == "celery"\n'}, to="native")
    assert run.messages() == ["TMQ153 marked"]
