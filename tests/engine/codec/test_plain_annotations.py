"""Arguments under annotations such as ``int``: lossless conversion, a refusal, or one warning."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Annotated, Any, Literal, NewType, TypedDict

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config
from taskmq.base.warn_once import warned
from taskmq.compat import ConvertedApp
from taskmq.errors import EncodeError
from taskmq.worker import Worker
from taskmq.workflow import chain

pytestmark = pytest.mark.unit


@dataclass
class Seat:
    row: int


class Line(TypedDict):
    count: int
    parts: list["Line"]


@pytest.fixture
def app():
    warned.clear()
    return App(Config(eager=True))


def show_as(app, hint, **options):
    def show(value: hint):
        return repr(value)

    return app.task(name="show", **options)(show)


@pytest.mark.parametrize(
    ("hint", "sent", "received"),
    [
        (int, "-3", -3),
        (int, 3.0, 3),
        (float, "19.90", 19.9),
        (float, 2, 2),
        (bool, "False", False),
        (bool, 1, True),
        (int | None, "3", 3),
        (int | None, None, None),
        (int | str, "3", "3"),
        (int | float, "3.5", 3.5),
        (list[int], ["1", 2], [1, 2]),
        (list[int] | list[str], ["1"], ["1"]),
        (Sequence[bool], ("false",), [False]),
        (dict[str, float], {"a": "1"}, {"a": 1.0}),
        (Line, {"count": "2", "parts": []}, {"count": 2, "parts": []}),
        (Literal[1, 2], "2", 2),
        (NewType("UserId", int), "3", 3),
        (Annotated[int, "cents"], "3", 3),
        (tuple[int, ...], ["1", 2], (1, 2)),
        (tuple[bool, str], ["0", "0"], (False, "0")),
        (set[int], ["1"], {1}),
        (dict[int, int], {"1": "2"}, {1: 2}),
        (Seat, Seat("7"), Seat(7)),
        (Any, "3", "3"),
    ],
)
def test_a_value_is_converted_if_nothing_is_lost(app, caplog, hint, sent, received):
    show = show_as(app, hint)
    assert show.delay(sent).get() == show.delay(value=sent).get() == repr(received)
    assert not caplog.records


@pytest.mark.parametrize(
    ("hint", "sent"),
    [
        *((int, each) for each in ("hunter2", 3.5, 1e300, "", None, [3])),
        (bool, 2),
        (str, 42),
        (list[int], ["1", "two"]),
        (list[str], "abc"),
        (dict, []),
        (Literal["a"], "b"),
    ],
)
def test_another_mismatch_arrives_unchanged_with_one_warning(app, caplog, hint, sent):
    show = show_as(app, hint)
    assert show.delay(sent).get() == show.delay(value=sent).get() == repr(sent)
    (message,) = caplog.messages
    assert "task show: parameter 'value' is annotated" in message
    assert "hunter2" not in message


@pytest.mark.parametrize(
    ("hint", "sent"),
    [
        *((int, each) for each in ("007", "1_000", " 3", "3.5")),
        *((float, each) for each in ("nan", "1e999", "9007199254740993")),
        (int | None, "007"),
        (bool, "no"),
    ],
)
def test_text_without_an_exact_conversion_is_refused(app, hint, sent):
    show = show_as(app, hint)
    for submit in (
        lambda: show.delay(sent),
        lambda: show.delay(value=sent),
        lambda: show.submit_many([(1,), (sent,)]),
    ):
        with pytest.raises(
            EncodeError, match=r"'value' is annotated .* Convert it before the call"
        ):
            submit()


@pytest.mark.parametrize(("hint", "sent"), [(bool, "no"), (list[int], ["1", "007"])])
def test_a_worker_parks_such_text_from_another_sender(hint, sent):
    with App(Config(transport="memory://", pool="solo")) as app:
        show_as(app, hint)
        with App(app.config) as sender:
            job = sender._runtime.seal(sender.call("show", sent), app._runtime.clock.now())
        app.transport.enqueue([job])
        Worker(app).run_until_idle(PATIENCE)
        assert app.result(job.envelope.id).info["parked_reason"] == "undecodable_arguments"


@pytest.mark.parametrize(
    ("hint", "sent", "received"),
    [(str, date(2030, 1, 31), "2030-01-31"), (float, Decimal("1.5"), 1.5), (list[int], {1}, [1])],
)
def test_a_tagged_input_arrives_as_its_plain_annotation(app, caplog, hint, sent, received):
    show, read = show_as(app, hint), app.task(name="read")(lambda: sent)
    assert show.delay(sent).get() == repr(received)
    assert chain(read.call(), show.partial()).submit().get() == repr(received)
    assert not caplog.records


def test_each_kind_of_parameter_is_converted(app, caplog):
    @app.task(bind=True)
    def book(self, day: date, /, *seats: int, limit: int = None, **flags: bool):  # noqa: RUF013
        return [day.year, seats, limit, flags]

    job = book.delay(date(2030, 1, 1), "1", "2", limit=None, paid="false")
    assert job.get() == [2030, [1, 2], None, {"paid": False}]
    assert not caplog.records


def test_a_workflow_input_is_converted(app):
    read = app.task(name="read")(lambda: "3")
    assert chain(read.call(), show_as(app, int).partial()).submit().get() == "3"


def test_convert_false_neither_converts_nor_warns(app, caplog):
    assert show_as(app, int, convert=False).delay("3").get() == "'3'"
    assert not caplog.records


def test_a_converted_app_passes_the_value_as_celery_did_and_warns(app, caplog):
    converted = ConvertedApp("shop", broker="memory://", task_always_eager=True)
    assert show_as(converted, int).delay("3").get() == "'3'"
    assert "parameter 'value' is annotated int" in caplog.text
