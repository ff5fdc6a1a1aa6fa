"""pydantic models and type adapters as arguments and results, from annotations alone."""

import dataclasses
import datetime
import decimal
import uuid
from typing import Generic, Literal, TypeVar

import msgspec
import pydantic
import pydantic.v1
import pytest
from pydantic import BaseModel, ConfigDict, Field, SecretStr

from taskmq import App, Config
from taskmq.codec import TypeAdapter
from taskmq.errors import EncodeError
from taskmq.testing import worker_for
from taskmq.workflow import Workflow

T = TypeVar("T")


class Line(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")
    price: decimal.Decimal
    due: datetime.date

    @pydantic.computed_field
    def doubled(self) -> decimal.Decimal:
        return self.price * 2


class Order(BaseModel):
    id: uuid.UUID = Field(default_factory=uuid.uuid4)
    customer: str = Field(validation_alias="in", serialization_alias="out")
    lines: list[Line] = []
    extra: dict[str, str] = {}


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Page(BaseModel, Generic[T]):
    items: list[T]


class Legacy(pydantic.v1.BaseModel):
    day: datetime.date


@dataclasses.dataclass
class Parcel:
    line: Line


class Box(msgspec.Struct):
    line: Line


LINE = Line(price=decimal.Decimal("1.50"), due=datetime.date(2030, 1, 31))
ORDER = Order(**{"in": "Zoë"}, lines=[LINE], extra={"$type": "not a tag"})
VALUES = [
    (Order, ORDER),
    (Order | None, None),
    (list[Order], [ORDER]),
    (dict[int, Line], {7: LINE}),
    (Cat | Dog | str, Dog()),
    (Page[Line], Page[Line](items=[LINE])),
    (pydantic.RootModel[list[int]], pydantic.RootModel[list[int]]([1])),
    (Legacy, Legacy(day=LINE.due)),
    (list[Legacy], [Legacy(day=LINE.due)]),
    (Parcel, Parcel(LINE)),
    (tuple[Box, Line], (Box(LINE), LINE)),
]


def echo_task(app, hint):
    received = []

    def echo(value):
        received.append(value)
        return value

    echo.__annotations__ = {"value": hint, "return": hint}
    return app.task(echo), received


@pytest.mark.parametrize("serializer", ["msgspec", "typed"])
@pytest.mark.parametrize(("hint", "value"), VALUES, ids=[str(hint) for hint, _ in VALUES])
def test_a_model_arrives_and_returns_as_itself(hint, value, serializer):
    echo, received = echo_task(App(Config(eager=True, serializer=serializer)), hint)
    results = [echo.delay(value).get(), echo.delay(value=value).get()]
    results += [each.get() for each in echo.submit_many([(value,)])]
    assert received == results == [value] * 3
    assert {type(each) for each in (*received, *results)} == {type(value)}


def test_the_standard_library_serializer_takes_models():
    echo, _ = echo_task(App(Config(eager=True, serializer="json")), Order)
    assert echo.delay(ORDER).get() == ORDER


def test_another_producer_may_send_a_dict_with_aliases():
    echo, _ = echo_task(App(Config(eager=True)), Order)
    assert echo.delay({"in": "Ada"}).get().customer == "Ada"


def test_a_result_is_passed_on_in_a_workflow():
    echo, received = echo_task(App(Config(eager=True)), Order)
    flow = Workflow()
    flow.add(echo, flow.add(echo, ORDER))
    assert flow.submit().get(timeout=10) == ORDER
    assert received == [ORDER, ORDER]


def test_a_registered_codec_keeps_its_model():
    app = App(Config(eager=True))
    app.register_codec(Cat, encode=lambda cat: "miaow", decode=lambda _: Cat())
    echo, _ = echo_task(app, list[Cat])
    handle = echo.delay([Cat()])
    assert handle.get() == [Cat()]
    assert b"miaow" in handle.record.result.data


def test_an_invalid_argument_is_kept_and_the_log_names_the_field(caplog):
    app = App(Config(transport="memory://"))
    echo, received = echo_task(app, Line)
    handle = echo.delay({"price": "1", "due": "soon"})
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert (received, handle.info["parked_reason"]) == ([], "undecodable_arguments")
    assert "due" in caplog.text


class Login(BaseModel):
    note: str = ""
    passwords: list[SecretStr] = []
    ratio: float = 0.0


def test_values_that_would_change_are_refused():
    echo, _ = echo_task(App(Config(eager=True)), Login)
    with pytest.raises(EncodeError, match=r"Login\.passwords\[0\] is a secret"):
        echo.delay(Login(passwords=["hunter2"]))
    assert repr(echo.delay(Login(ratio=float("nan"))).get().ratio) == "nan"
    assert echo.delay(Login(note="*" * 10)).get().note == "*" * 10


def test_a_revealed_secret_arrives():
    class Revealed(BaseModel):
        token: SecretStr

        @pydantic.field_serializer("token")
        def reveal(self, token):
            return token.get_secret_value()

    echo, _ = echo_task(App(Config(eager=True)), Revealed)
    assert echo.delay(Revealed(token=SecretStr("t0"))).get().token.get_secret_value() == "t0"


def test_an_adapter_converts_the_types_that_it_handles():
    class Celsius:
        def __init__(self, degrees):
            self.degrees = degrees

    app = App(Config(eager=True))
    echo, _ = echo_task(app, list[Celsius])
    app.codecs.add_adapter(
        TypeAdapter(
            handles=lambda kind: kind is Celsius,
            encode=lambda value: value.degrees,
            decode=lambda kind, degrees: kind(degrees),
        )
    )
    assert [each.degrees for each in echo.delay([Celsius(21)]).get()] == [21]
