"""Values that arrive as text because no annotation restores them: the first submit warns."""

import asyncio
from datetime import date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from taskmq import App, Config, batch
from taskmq.support.warn_once import warned
from taskmq.workflow import chain

pytestmark = pytest.mark.unit

DAY = date(2030, 1, 31)


@pytest.fixture
def app():
    warned.clear()
    return App(Config(eager=True))


def bare(value):
    return repr(value)


def annotated(hint):
    def show(value: hint):
        return repr(value)

    return show


def warnings_in(caplog):
    return [message for message in caplog.messages if "will arrive as" in message]


@pytest.mark.parametrize(
    ("function", "sent", "received", "what"),
    [
        (bare, b"hi", "aGk=", "bytes value in argument 'value' will arrive as base64 text"),
        (bare, DAY, "2030-01-31", "date value in argument 'value' will arrive as text"),
        (bare, [Decimal("1.50")], ["1.50"], "Decimal value"),
        (annotated(Any), UUID(int=1), str(UUID(int=1)), "UUID value"),
        (annotated(dict), {"days": [DAY]}, {"days": ["2030-01-31"]}, "date value"),
        (annotated(dict[str, Any] | None), {"day": DAY}, {"day": "2030-01-31"}, "date value"),
    ],
)
def test_the_value_arrives_as_text_with_one_warning(app, caplog, function, sent, received, what):
    show = app.task(name="show")(function)
    assert [show.delay(sent).get(), show.delay(sent).get()] == [repr(received)] * 2
    (warning,) = warnings_in(caplog)
    assert warning.startswith(f"task show: a {what}")


@pytest.mark.parametrize(
    "submit",
    [
        lambda app, show: show.delay(value=DAY),
        lambda app, show: show.options(queue="other").delay(DAY),
        lambda app, show: asyncio.run(show.adelay(DAY)),
        lambda app, show: app.submit_many([show.call(DAY), show.call(DAY)]),
    ],
)
def test_each_way_to_submit_warns(app, caplog, submit):
    submit(app, app.task(name="show")(bare))
    assert len(warnings_in(caplog)) == 1


def test_a_step_of_a_chain_names_the_right_parameter(app, caplog):
    @app.task
    def remind(text: str, day):
        return [text, day]

    flow = chain(app.task(name="show")(bare).call(1), remind.partial(DAY))
    assert flow.submit().get() == ["1", "2030-01-31"]
    (warning,) = warnings_in(caplog)
    assert "argument 'day'" in warning


@pytest.mark.parametrize(
    ("function", "options", "sent"),
    [
        (bare, {}, {"rows": [1, "a", 2.5, None, (True,)]}),
        (bare, {"convert": False}, DAY),
        (annotated(bytes), {}, b"hi"),
        (annotated(list[datetime]), {}, [datetime(2030, 1, 31)]),
        (annotated(str), {}, UUID(int=1)),
    ],
)
def test_no_warning_if_the_task_gets_what_it_asks_for(app, caplog, function, options, sent):
    app.task(name="show", **options)(function).delay(sent).get()
    assert not warnings_in(caplog)


def test_no_warning_for_the_item_of_an_annotated_batch(app, caplog):
    @app.task
    @batch(10)
    def years(days: list[date]) -> list[int]:
        return [day.year for day in days]

    assert years.delay(DAY).get() == 2030
    assert not warnings_in(caplog)


def test_no_warning_for_a_call_by_name(caplog):
    App(Config(transport="memory://")).call("elsewhere", DAY).submit()
    assert not warnings_in(caplog)


def test_no_warning_if_the_type_is_tagged(app, caplog):
    app.register_codec(date, encode=date.toordinal, decode=date.fromordinal)
    typed = Config(eager=True, serializer="typed")
    for each in (app, App(typed)):
        assert each.task(name="show")(bare).delay(DAY).get() == repr(DAY)
    assert not warnings_in(caplog)
