"""Each row of the manual's page of feature combinations has a test, and each marked test a row."""

import re
from pathlib import Path

import pytest

pytestmark = pytest.mark.unit

ROOT = Path(__file__).parents[2]
MARK = re.compile(r'mark\.cell\("([^"]+)", "([^"]+)"\)')


def test_the_rows_are_the_marked_tests():
    _, *sections = (ROOT / "docs/reference/combinations.md").read_text().split("\n## ")
    concerns = {
        section.partition("\n")[0]: re.findall(r"^\| ([a-z ]+) \|", section, re.MULTILINE)[1:]
        for section in sections
    }
    assert len({tuple(each) for each in concerns.values()}) == 1
    files = (
        path
        for folder in ("engine", "shim")
        for path in (ROOT / "tests" / folder).rglob("test_*.py")
    )
    marked = {cell for path in files for cell in MARK.findall(path.read_text())}
    assert marked == {(feature, concern) for feature, each in concerns.items() for concern in each}
