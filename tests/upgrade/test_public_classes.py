"""The main classes gain only public attributes that the reference lists."""

import dataclasses
import json
import re
from pathlib import Path

import pytest
from tests.upgrade.releases import RELEASES, python

from taskmq.jobs.policy import TaskPolicy

pytestmark = pytest.mark.no_cover

REFERENCE = Path(__file__).parents[2] / "docs" / "reference" / "api"
PROGRAM = """
import json, sys, taskmq

app = taskmq.App(taskmq.Config(transport="memory://"))
objects = {"App": app, "Task": app.task(name="one")(lambda: 1), "Result": app.result("id")}
print(json.dumps([name for name in dir(objects[sys.argv[1]]) if not name.startswith("_")]))
"""


@pytest.mark.parametrize("name", ["App", "Task", "Result"])
def test_a_new_helper_is_private(source_of, name):
    released, current = (
        set(json.loads(python("-c", PROGRAM, name, source=source)))
        for source in (source_of(RELEASES[-1]), "")
    )
    pages = "".join(page.read_text() for page in REFERENCE.glob("*.md"))
    members = re.search(rf"(?s)::: taskmq.{name}\n.*?\[(.*?)\]", pages)[1]
    listed = {*re.findall(r"\w+", members), *re.findall(rf"::: taskmq\.{name}\.(\w+)", pages)}
    options = {field.name for field in dataclasses.fields(TaskPolicy)}
    assert listed <= current
    assert current - released - listed - options == set()
