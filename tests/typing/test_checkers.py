"""mypy and pyright agree on what the public API allows, line by line."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from importlib.resources import files
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.typing.examples import write_examples

TOP = Path(__file__).parents[2]
CASES = Path(__file__).parent / "cases"
EXPECTED = re.compile(r"# E: (?P<mypy>[\w, -]+) \| (?P<pyright>[\w, ]+)$")
MYPY_LINE = re.compile(r"(?P<path>.*?):(?P<line>\d+): error: (?P<message>.*)\[(?P<code>[\w-]+)\]$")
UNTYPED_BASE = re.compile('cannot subclass "(TestCase|DeclarativeBase)"')
"""Django has no type annotations, and the quick run does not read SQLAlchemy's."""

Errors = dict[int, set[str]]


class Finding(NamedTuple):
    path: Path
    line: int
    code: str
    message: str


def expected(case: Path, checker: str) -> Errors:
    """The errors that a file announces, by line."""
    return {
        number: {code.strip() for code in match[checker].split(",")}
        for number, line in enumerate(case.read_text().splitlines(), 1)
        if (match := EXPECTED.search(line))
    }


def mypy(paths: list[Path], python: str) -> Iterator[Finding]:
    config = Path(__file__).with_name("quick_mypy.ini") if python == "3.10" else ""
    command = [sys.executable, "-m", "mypy", "--strict", "--no-error-summary"]
    command += [f"--config-file={config}", "--no-warn-unused-configs"]
    command += ["--python-version", python, "--disable-error-code=unused-coroutine"]
    command += ["--cache-dir", str(TOP / ".mypy_cache" / "typing"), *map(str, paths)]
    run = subprocess.run(command, cwd=TOP, capture_output=True, text=True, timeout=110)
    assert run.returncode in (0, 1), run.stdout + run.stderr
    for line in run.stdout.splitlines():
        if match := MYPY_LINE.fullmatch(line):
            yield Finding(TOP / match["path"], int(match["line"]), match["code"], match["message"])


def pyright(paths: list[Path], python: str) -> Iterator[Finding]:
    command = [sys.executable, "-m", "pyright", "--outputjson", "--pythonversion", python]
    command += ["--pythonpath", sys.executable, *map(str, paths)]
    run = subprocess.run(command, cwd=CASES, capture_output=True, text=True, timeout=110)
    assert run.returncode in (0, 1), run.stdout + run.stderr
    for each in json.loads(run.stdout)["generalDiagnostics"]:
        if each["severity"] == "error":
            line, message = each["range"]["start"]["line"] + 1, each["message"]
            yield Finding(Path(each["file"]), line, each.get("rule", message), message)


@pytest.fixture(scope="module")
def examples(tmp_path_factory: pytest.TempPathFactory) -> dict[Path, Path]:
    return write_examples(tmp_path_factory.mktemp("examples").resolve())


@pytest.fixture(
    scope="module",
    params=[
        (mypy, "3.10"),
        pytest.param((mypy, "3.13"), marks=pytest.mark.extended),
        pytest.param((pyright, "3.10"), marks=pytest.mark.extended),
        pytest.param((pyright, "3.13"), marks=pytest.mark.extended),
    ],
    ids=lambda each: f"{each[0].__name__}-{each[1]}",
)
def checked(
    request: pytest.FixtureRequest, examples: dict[Path, Path]
) -> tuple[str, list[Finding]]:
    """A checker's name and findings. All files are in one run, which reads the engine once."""
    checker, python = request.param
    return checker.__name__, list(checker([*CASES.glob("*.py"), *examples], python))


@pytest.mark.parametrize("case", sorted(CASES.glob("*.py")), ids=lambda case: case.stem)
def test_a_checker_reports_exactly_the_announced_errors(checked, case: Path) -> None:
    checker, findings = checked
    found: Errors = {}
    for each in findings:
        if each.path == case:
            found.setdefault(each.line, set()).add(each.code)
    assert found == expected(case, checker)


def test_each_checker_finds_43_of_50_planted_mistakes(checked) -> None:
    _, findings = checked
    case = CASES / "mistakes.py"
    planted = re.findall(r"  # (?:E: .*|missed)$", case.read_text(), re.MULTILINE)
    found = {each.line for each in findings if each.path == case}
    assert (len(found), len(planted)) == (43, 50)


def test_the_examples_of_the_guides_have_no_error(checked, examples) -> None:
    assert len(examples) > 50
    errors = [
        f"{examples[each.path].name}:{each.line}: {each.message}"
        for each in checked[1]
        if each.path in examples and not UNTYPED_BASE.search(each.message)
    ]
    assert not errors, "\n".join(errors)


def test_the_engine_says_that_it_is_typed() -> None:
    assert files("taskmq").joinpath("py.typed").is_file()
