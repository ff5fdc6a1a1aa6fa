"""Equal sets give equal keys and fingerprints, in whatever order they iterate."""

import dataclasses
import subprocess
import sys
from collections.abc import Iterable

import msgspec
import pydantic
import pytest

from taskmq import App, Config, IdempotencyConflict
from taskmq.jobs.limits import render

pytestmark = pytest.mark.unit

# These collide in a small table, so a set iterates in the order of insertion.
FORWARD, BACKWARD, OTHER = (0, 8, 16), (16, 8, 0), (0, 8, 24)


@dataclasses.dataclass(frozen=True)
class Record:
    ids: frozenset[int]


class Struct(msgspec.Struct):
    ids: set[int]


class Model(pydantic.BaseModel):
    ids: set[int]


SHAPES = {
    "unannotated": (None, set),
    "set": (set[int], set),
    "iterable": (Iterable[int], frozenset),
    "mixed": (None, lambda ids: {*ids, None}),
    "in a dict": (None, lambda ids: {"groups": [set(ids)]}),
    "dataclass": (Record, lambda ids: Record(frozenset(ids))),
    "struct": (Struct, lambda ids: Struct(set(ids))),
    "model": (list[Model], lambda ids: [Model(ids=ids)]),
    "set of records": (set[Record], lambda ids: {Record(frozenset(ids)), Record(frozenset({1}))}),
}


@pytest.fixture
def app():
    assert list(set(FORWARD)) != list(set(BACKWARD))
    with App(Config(transport="memory://")) as made:
        yield made


@pytest.mark.parametrize("shape", SHAPES)
def test_a_keyed_call_with_an_equal_set_is_a_repeat(app, shape):
    hint, make = SHAPES[shape]

    def tag(value): ...

    tag.__annotations__ = {} if hint is None else {"value": hint}
    task = app.task(tag)
    first = task.submit(make(FORWARD), key="once")
    assert task.submit(make(BACKWARD), key="once").id == first.id
    with pytest.raises(IdempotencyConflict):
        task.submit(make(OTHER), key="once")


@pytest.mark.parametrize("template", ["{record.ids}", "{ids}", "{{all}}:{ids!r}:{record.ids}"])
def test_a_unique_call_with_an_equal_set_is_merged(app, template):
    @app.task(unique=template)
    def refresh(ids: set[int], record: Record): ...

    forward, backward, other = (
        refresh.delay(set(ids), Record(frozenset(ids))).id for ids in (FORWARD, BACKWARD, OTHER)
    )
    assert forward == backward != other


@pytest.mark.parametrize("shape", SHAPES)
def test_a_template_sorts_the_sets_inside_its_field(app, shape):
    hint, make = SHAPES[shape]

    def tag(value): ...

    tag.__annotations__ = {} if hint is None else {"value": hint}
    task = app.task(unique="{value}")(tag)
    forward, backward, other = (task.delay(make(ids)).id for ids in (FORWARD, BACKWARD, OTHER))
    assert forward == backward != other


def test_a_template_keeps_the_text_that_a_record_defines():
    class Named(Record):
        def __str__(self):
            return "{named}"

    arguments = {"own": Named(frozenset(BACKWARD)), "plain": [{"ids": set(BACKWARD)}], "n": 7}
    assert (
        render("unique", "{own} {plain} {n:03}", arguments) == "{named} [{'ids': {0, 8, 16}}] 007"
    )


PROGRAM = """
import sys, taskmq
app = taskmq.App(taskmq.Config(transport=sys.argv[1]))

@app.task(name="tag", unique="{tags}")
def tag(tags: set[str]): ...

tags = set("abcdefgh")
print(tag.delay(tags).id, app.call("other", tags).options(key="once").submit().id)
"""


@pytest.mark.slow
def test_processes_with_different_hash_seeds_agree(tmp_path, monkeypatch):
    def job_ids(seed):
        monkeypatch.setenv("PYTHONHASHSEED", seed)
        return subprocess.check_output([sys.executable, "-c", PROGRAM, f"sqlite:///{tmp_path}/db"])

    assert job_ids("1") == job_ids("2")
