"""Values that no annotation restores arrive with their types, or are refused."""

import asyncio
import datetime as dt
import json
import logging
from collections import OrderedDict
from dataclasses import dataclass
from decimal import Decimal
from http import HTTPStatus
from pathlib import PurePosixPath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy as np
import pytest
from django.utils.functional import lazystr
from django.utils.safestring import SafeString
from markupsafe import Markup
from tests.waiting import PATIENCE

from taskmq import App, Config, TaskmqError, batch, current_task
from taskmq.admin.masking.redaction import Redaction
from taskmq.call import Replacement
from taskmq.codec import CodecRegistry
from taskmq.errors import EncodeError, IdempotencyConflict
from taskmq.jobs.envelope import load
from taskmq.schedule import every
from taskmq.scheduler import Schedules
from taskmq.tasks.middleware import Middleware
from taskmq.worker import Worker
from taskmq.workflow import Workflow, chain

from .table import Access, Colour, Email, Person, Size

pytestmark = pytest.mark.unit

PRICE, DAY = Decimal("19.90"), dt.date(2030, 1, 31)


@pytest.fixture
def app():
    with App(Config(transport="memory://", pool="solo")) as made:
        yield made


def task_of(app, hint=None, name="show", **options):
    def show(value):
        return repr(value)

    show.__annotations__ = {} if hint is None else {"value": hint}
    return app.task(name=name, **options)(show)


def outcome(job):
    Worker(job.app).run_until_idle(PATIENCE)
    return job.get(0)


def stored(job):
    return load(job.app.transport.get([job.id])[0].envelope)


@pytest.mark.parametrize(
    "submit",
    [
        lambda app, show: show.delay(PRICE),
        lambda app, show: show.delay(value=PRICE),
        lambda app, show: asyncio.run(show.adelay(PRICE)),
        lambda app, show: show.submit_many([(1,), (PRICE,)])[1],
        lambda app, show: App(app.config, transport=app.transport).call("show", PRICE).submit(),
    ],
)
@pytest.mark.parametrize("options", [{}, {"convert": False}])
def test_each_way_to_submit_keeps_the_type(app, submit, options):
    job = submit(app, task_of(app, **options))
    assert outcome(app.result(job.id)) == repr(PRICE)


def test_variadic_parameters_and_batches_keep_types(app):
    rest = app.task(name="rest")(lambda *args, **kwargs: [args, kwargs])
    doubles = app.task(name="doubles")(batch(2, wait=0)(lambda prices: [p * 2 for p in prices]))
    assert outcome(rest.delay(DAY, data={7: b"a"})) == [[DAY], {"data": {7: b"a"}}]
    assert outcome(doubles.delay(PRICE)) == Decimal("39.80")


def test_a_datetime_keeps_its_zone_and_the_repeated_hour(app):
    moment = dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))
    assert outcome(task_of(app).delay(moment)) == repr(moment)


@pytest.mark.parametrize("hint", [None, dict, dict[str, Any]])
@pytest.mark.parametrize(
    ("value", "plain"),
    [
        *[(kind("s"), "s") for kind in (lazystr, SafeString, Markup, Email, Size)],
        (HTTPStatus.OK, 200),
        (Access.READ | Access.WRITE, 3),
        (np.float64("inf"), float("inf")),
        (np.int64(7), 7),
    ],
)
def test_a_subclass_of_text_or_a_number_arrives_as_its_plain_value(app, hint, value, plain):
    def nested(each):
        return {"list": [each], "set": {each}, "key": {each: each}}

    give = app.task(name="give")(lambda: nested(value))
    assert outcome(task_of(app, hint).delay(nested(value))) == repr(nested(plain))
    assert repr(outcome(give.delay())) == repr(nested(plain))


def test_an_annotated_choice_is_text_for_a_parameter_without_an_annotation(app):
    @app.task
    def size() -> Size:
        return Size.SMALL

    assert outcome(chain(size.call(), task_of(app).partial()).submit()) == "'s'"


@pytest.mark.parametrize(
    ("value", "advice"),
    [
        (Colour.RED, "a Colour would arrive as an int. Annotate the parameter as Colour,"),
        ([Colour.RED], r"as list\[Colour\],"),
        ({"a": Person("Ann")}, r"a Person would arrive as a dict.* as dict\[str, Person\],"),
        (type("Rows", (list,), {})(), "Annotate the parameter as list,"),
        ({"a": 1, Colour.RED: 2}, "a type that names Colour"),
    ],
)
def test_a_value_that_would_change_is_refused_with_the_annotation_to_add(app, value, advice):
    with pytest.raises(EncodeError, match=f"argument 'value': .*{advice}"):
        task_of(app).delay(value)
    assert app.transport.stats() == []


@pytest.mark.parametrize("hint", [dict, dict[str, Any], Any, dict[str, object] | None])
def test_an_open_annotation_keeps_standard_types_and_refuses_an_enum(app, hint):
    show = task_of(app, hint)
    assert outcome(show.delay({"day": [DAY]})) == repr({"day": [DAY]})
    with pytest.raises(EncodeError, match="a Colour would arrive as an int"):
        show.delay({"colour": Colour.RED})


def test_a_str_annotation_asks_for_the_text_of_a_value_but_not_of_bytes(app):
    show = task_of(app, str)
    for value in (UUID(int=1), PRICE, DAY, PurePosixPath("a/b")):
        assert outcome(show.delay(value)) == repr(str(value))
    assert outcome(show.delay(b"hi")) == repr(b"hi")


def test_a_call_by_name_sends_a_record_as_a_dict_and_refuses_an_enum(app):
    assert json.loads(bytes(stored(app.call("other", Person("Ann")).submit()).args)) == [
        {"name": "Ann"}
    ]
    with pytest.raises(EncodeError, match=r"a call by name cannot check\. Pass the plain value"):
        app.call("other", Colour.RED).submit()


def test_annotated_and_plain_values_stay_plain_json(app):
    @app.task
    def book(price: Decimal, size: Size, people: list[Person], extra: dict) -> dt.date:
        return DAY

    job = book.delay(PRICE, Size.SMALL, [Person("Ann")], {"$type": "x", "pair": (1, None)})
    envelope = stored(job)
    assert envelope.codec == "json"
    assert bytes(envelope.args) == b'["19.90","s",[{"name":"Ann"}],{"$type":"x","pair":[1,null]}]'
    assert outcome(job) == DAY
    assert app.transport.get([job.id])[0].result.data == b'"2030-01-31"'


def test_a_plain_value_is_recognized_without_a_writer():
    rows = [{"id": 1, "tags": ["a", (None, 1.5)], "more": {}}]
    assert CodecRegistry().encode_plain([rows]) is not None
    for odd in ({1: 2}, {Size.SMALL: 1}, float("nan"), Size.SMALL, PRICE, OrderedDict(), {1}):
        assert CodecRegistry().encode_plain([[*rows, {"a": [None, odd]}]]) is None


def test_a_dataclass_subclass_is_refused(app):
    @dataclass
    class Member(Person):
        discount: int = 10

    with pytest.raises(EncodeError, match="a Member would arrive as a Person"):
        task_of(app, list[Person]).delay([Member("Ann")])


def test_a_result_is_a_dict_for_a_record_and_an_error_for_an_enum(app):
    assert outcome(app.task(name="who")(lambda: Person(DAY)).delay()) == {"name": DAY}
    with pytest.raises(TaskmqError, match=r"the result of colour .* function's result as Colour"):
        outcome(app.task(name="colour")(lambda: Colour.RED).delay())


def test_a_return_annotation_may_name_a_replacement_beside_the_result(app):
    @app.task
    def who() -> Person | Replacement:
        return Person("Ann")

    assert outcome(who.delay()) == Person("Ann")


def test_an_annotated_datetime_keeps_the_seconds_of_its_offset(app):
    born = dt.datetime(1900, 1, 1, tzinfo=ZoneInfo("Europe/Paris"))
    assert outcome(task_of(app, dt.datetime).delay(born)) == repr(born)


def test_an_annotated_result_keeps_its_type_in_a_chain_and_a_replacement(app):
    @app.task
    def price() -> Decimal:
        return PRICE

    assert outcome(chain(price.call(), task_of(app).partial()).submit()) == repr(PRICE)
    forward = app.task(name="forward")(lambda: current_task().replace(price.call()))
    assert repr(outcome(forward.delay())) == repr(PRICE)


def test_a_workflow_is_refused_if_an_input_would_lose_its_enum(app):
    @app.task
    def colours() -> list[Colour]:
        return [Colour.RED]

    show, flow = task_of(app), Workflow("paint")
    flow.map(show, flow.add(colours))
    for work in (flow, chain(colours.call(), show.partial())):
        with pytest.raises(EncodeError, match=r"argument 1: a result of type list\[.*Colour\]"):
            work.submit()


@pytest.mark.parametrize("middleware", [[], [type("Sees", (Middleware,), {})]])
def test_a_schedules_arguments_keep_their_types(app, middleware):
    for kind in middleware:
        kind.before_submit = lambda self, call: call
        app.add_middleware(kind())
    schedules = Schedules(app)
    schedules.add(every(task_of(app), seconds=60, args=[PRICE]))
    assert outcome(app.result(schedules.run("show"))) == repr(PRICE)


def test_a_replay_with_new_arguments_keeps_or_refuses_them(app):
    job = app.task(name="triple")(lambda price: price * 3).delay(None)
    Worker(app).run_until_idle(PATIENCE)
    with pytest.raises(EncodeError, match="a Colour would arrive as an int"):
        app.dead_letters.replay(job.id, args=[Colour.RED])
    app.dead_letters.replay(job.id, args=[PRICE])
    assert outcome(job) == Decimal("59.70")


def test_an_idempotency_key_matches_the_call_that_was_stored_without_tags(app):
    show = task_of(app)
    first = show.submit([str(UUID(int=1)), "19.90", [1, 2]], key="order")
    assert show.submit([UUID(int=1), PRICE, {2, 1}], key="order").id == first.id
    with pytest.raises(IdempotencyConflict):
        show.submit([UUID(int=2), PRICE, {2, 1}], key="order")


def test_a_secret_is_masked_beside_keys_that_need_a_tag(app):
    job = task_of(app).delay({7: DAY, "$type": "User", "password": "plum-7731"})
    shown = Redaction(app._runtime, None, app.transport.get([job.id])[0]).record().envelope
    assert b"plum" not in shown
    assert b"2030-01-31" in shown


def test_secret_bytes_are_masked_in_logs(app, caplog):
    @app.task
    def log_in(number, token):
        logging.getLogger("shop").warning("got %s", token)

    outcome(log_in.delay(1, b"plum-7731"))
    outcome(chain(task_of(app).call(1), log_in.partial(b"plum-7731")).submit())
    assert [each for each in caplog.messages if each.startswith("got")] == ["got b'***'"] * 2
