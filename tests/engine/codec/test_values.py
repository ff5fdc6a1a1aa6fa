"""A value arrives as its annotated type, or is refused at submit."""

import dataclasses
import logging
import random
import sys
from pathlib import Path
from typing import ClassVar, Optional

import pydantic
import pytest
import sqlmodel
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.errors import EncodeError, UnstorableResult
from taskmq.streams import Streams
from taskmq.worker import Worker
from taskmq.workflow import Workflow

from .table import HERO, REFUSED, RESTORED, SIMPLIFIED, ZONED, Email, Hero, shape

SEED = 38


@pytest.fixture(params=["msgspec", "typed"])
def app(request):
    with App(Config(transport="memory://", serializer=request.param, pool="solo")) as made:
        yield made


def annotated(function, **hints):
    function.__annotations__ = hints
    return function


def work(app):
    Worker(app).run_until_idle(PATIENCE)


def arrivals(app, hint, value, name="task"):
    """The value as an argument, a keyword argument, a result, and the input from another node."""
    seen = []
    take = app.task(name=f"{name}.take")(annotated(lambda given: seen.append(given), given=hint))
    give = app.task(name=f"{name}.give")(annotated(lambda: value, **{"return": hint}))
    take.delay(value)
    take.submit_many([(value,)] * 2)
    take.delay(given=value)
    result = give.delay()
    flow = Workflow("pass on")
    flow.add(take, flow.add(give))
    flow.submit()
    work(app)
    assert len(seen) == 5
    return [*seen, result.get(PATIENCE)]


@pytest.mark.parametrize("name", RESTORED)
def test_a_value_arrives_as_it_was_sent(app, name):
    hint, value = RESTORED[name]
    assert list(map(shape, arrivals(app, hint, value))) == [shape(value)] * 6


@pytest.mark.parametrize("name", ZONED)
def test_an_annotated_datetime_keeps_its_zone(app, name):
    hint, value = ZONED[name]
    assert list(map(repr, arrivals(app, hint, value))) == [repr(value)] * 6


@pytest.mark.parametrize("name", SIMPLIFIED)
def test_a_value_arrives_as_its_annotated_type(app, name):
    hint, value, expected = SIMPLIFIED[name]
    assert list(map(shape, arrivals(app, hint, value))) == [shape(expected)] * 6


@pytest.mark.parametrize("name", REFUSED)
def test_a_value_that_would_change_is_refused_with_advice(app, name):
    hint, value, advice = REFUSED[name]
    take = app.task(name="take")(annotated(lambda given: None, given=hint))
    with pytest.raises(EncodeError, match=advice):
        take.delay(value)
    assert app.transport.stats() == []


@pytest.mark.parametrize("name", REFUSED)
def test_a_result_that_would_change_is_an_error_for_its_reader(app, name):
    hint, value, _ = REFUSED[name]
    result = app.task(name="give")(annotated(lambda: value, **{"return": hint})).delay()
    work(app)
    assert result.successful()
    with pytest.raises(UnstorableResult, match="the result of give was not stored"):
        result.get(PATIENCE)


def nested(rng, depth):
    """A random annotation around values of the table, and a value for it."""
    if depth == 0:
        return rng.choice(list(RESTORED.values()))
    (hint, value), (other, second) = nested(rng, depth - 1), nested(rng, rng.randrange(depth))
    record = dataclasses.make_dataclass("Record", [("first", hint), ("second", other)])
    return rng.choice(
        [
            (list[hint], [value, value]),
            (dict[str, hint], {"$type": value}),
            (tuple[hint, other], (value, second)),
            (Optional[hint], rng.choice([value, None])),  # noqa: UP045  # built at run time
            (record, record(value, second)),
        ]
    )


def test_no_combination_of_values_changes_silently(app):
    rng, arrived = random.Random(SEED), 0
    for number in range(150):
        hint, value = nested(rng, rng.randint(1, 3))
        try:
            received = arrivals(app, hint, value, f"task{number}")
        except EncodeError:
            continue
        assert list(map(shape, received)) == [shape(value)] * 6, hint
        arrived += 1
    assert arrived >= 120


@pytest.mark.parametrize("field", ["payload", None])
def test_stream_fields_arrive_as_they_were_published(redis_url, field):
    rng, sent, seen = random.Random(SEED), {}, {}
    simple = RESTORED.items()
    cases = [case for _, case in simple] + [(Optional[hint], None) for _, (hint, _) in simple]  # noqa: UP045
    with App(Config(transport=redis_url, pool="solo")) as app:
        streams = Streams(app)
        for number, (hint, value) in enumerate(cases):
            other, second = rng.choice([(str, "7"), (int, 7), (str | None, None), (list[int], [7])])
            record = dataclasses.make_dataclass("Record", [("first", hint), ("second", other)])
            name = f"s{number}"
            handler = annotated(lambda entry, name=name: seen.update({name: entry}), entry=record)
            streams.subscribe(name, group="g", name=name)(handler)
            sent[name] = record(value, second)
            streams.publish(name, sent[name], field=field)
        work(app)
        streams.close()
    assert {name: shape(seen.get(name)) for name in sent} == {
        name: shape(record) for name, record in sent.items()
    }


def test_a_text_subclass_is_published_as_text(redis_url):
    seen = []
    with App(Config(transport=redis_url, pool="solo")) as app:
        streams = Streams(app)
        for hint in (str, Email):
            handler = annotated(lambda text: seen.append(text), text=hint)
            streams.subscribe("mail", group=hint.__name__, name=hint.__name__)(handler)
        streams.publish("mail", Email("a"))
        work(app)
        streams.close()
    assert set(map(shape, seen)) == {(str, "a"), (Email, "a")}


def test_a_path_needs_an_annotation_also_beside_one_that_has_it(app):
    copy = app.task(name="copy")(annotated(lambda source, target: None, source=Path))
    with pytest.raises(EncodeError, match=r"argument 'target'.*[Aa]nnotate the"):
        copy.delay(Path("a"), [Path("b")])


def test_an_argument_after_a_workflow_input_is_checked_against_its_own_parameter(app):
    seen = []
    save = app.task(name="save")(annotated(lambda count, file: seen.append(file), file=Path))
    flow = Workflow("save")
    flow.add(save, flow.add(app.task(name="count")(lambda: 1)), Path("a"))
    flow.submit()
    work(app)
    assert seen == [Path("a")]


def test_a_workflow_refuses_an_input_that_its_parameter_cannot_restore(app):
    find = app.task(name="find")(annotated(lambda: Path("a"), **{"return": Path}))
    read = app.task(name="read")(annotated(lambda file: None, file=Path | str))
    flow = Workflow("read")
    flow.add(read, flow.add(find))
    with pytest.raises(EncodeError, match=r"argument 1: a result of type pathlib\S*\.Path would"):
        flow.submit()


def test_a_row_that_a_commit_has_expired_is_refused(app):
    engine = sqlmodel.create_engine("sqlite://")
    Hero.__table__.create(engine)
    take = app.task(name="take")(annotated(lambda hero: None, hero=Hero))
    with sqlmodel.Session(engine) as session:
        session.add(hero := Hero(**HERO.model_dump()))
        session.commit()
        with pytest.raises(EncodeError, match="pass its primary key"):
            take.delay(hero)
    engine.dispose()


def test_a_class_variable_does_not_make_a_dataclass_need_a_check(app):
    @dataclasses.dataclass
    class Order:
        log: ClassVar[logging.Logger]
        number: int

    take = app.task(name="take")(annotated(lambda order: None, order=Order))
    assert take._taskmq_spec.type_check.checks_plain is False


def test_an_annotation_that_needs_a_missing_package_still_takes_plain_values(app, monkeypatch):
    monkeypatch.setitem(sys.modules, "email_validator", None)
    assert arrivals(app, pydantic.EmailStr, "a@shop.example") == ["a@shop.example"] * 6
