"""A pydantic model keeps its class and which of its fields were set, or is refused."""

import json
import uuid
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Literal

import pydantic
import pydantic.v1
import pytest

from taskmq import App, Config
from taskmq.errors import EncodeError

pytestmark = pytest.mark.unit


class Address(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="forbid")
    town: str | None = None
    country: str = "FR"


class Update(pydantic.BaseModel):
    kind: Literal["update"] = "update"
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    name: str | None = None
    email: str | None = pydantic.Field(None, alias="eMail")
    addresses: list[Address] = []
    extra: dict[str, Any] = {}


class OldUpdate(pydantic.v1.BaseModel):
    name: str | None = None
    rank: int = pydantic.v1.Field(1, alias="Rank")


class Premium(Update):
    discount: int = 10


@dataclass
class Request:
    body: Update


def echo_task(hint):
    def echo(value: hint) -> hint:
        return value

    return App(Config(eager=True)).task(echo)


@pytest.mark.parametrize(
    "sent",
    [
        Update(name="Anna"),
        Update(eMail=None, addresses=[Address(), Address(town=None)]),
        Update(extra={"price": Decimal("1.50"), "ranks": {7: 1}}, addresses=[Address()]),
        OldUpdate(name="Anna"),
    ],
)
def test_unset_fields_stay_unset_and_keep_their_values(sent):
    dump = type(sent).model_dump if isinstance(sent, Update) else type(sent).dict
    (listed,) = echo_task(list[type(sent)]).delay([sent]).get()
    for got in (echo_task(type(sent)).delay(sent).get(), listed):
        assert repr(got) == repr(sent)
        assert dump(got, exclude_unset=True) == dump(sent, exclude_unset=True)


def test_a_model_in_a_dataclass_keeps_its_unset_fields():
    got = echo_task(Request).delay(Request(Update(name="Anna"))).get()
    assert got.body.model_fields_set == {"name"}


def test_a_model_for_a_dict_parameter_has_all_its_fields():
    assert echo_task(dict).delay(Address()).get() == {"town": None, "country": "FR"}


def test_a_model_is_plain_json():
    echo = echo_task(list[Address])
    sent = [Address(country="DE"), Address(town="Lyon")]
    envelope = echo.app._runtime.seal(echo.call(sent), 0).envelope
    assert envelope.codec == "json"
    assert json.loads(bytes(envelope.args)) == [
        [{"country": "DE"}, {"town": "Lyon", "country": "FR", "__unset__": ["country"]}]
    ]


@pytest.mark.parametrize(
    ("hint", "sent"),
    [(Update, Premium()), (list[Update], [Premium()]), (Request, Request(Premium()))],
)
def test_a_subclass_that_would_arrive_as_its_base_is_refused(hint, sent):
    with pytest.raises(EncodeError, match="a Premium would arrive as an Update"):
        echo_task(hint).delay(sent)


def test_a_subclass_arrives_if_a_union_restores_it():
    sent = Premium(discount=5)
    assert echo_task(Premium | Update).delay(sent).get() == sent


def test_a_model_that_validating_again_would_change_is_refused():
    class Price(pydantic.BaseModel):
        cents: int

        @pydantic.field_validator("cents")
        @classmethod
        def from_euros(cls, euros):
            return euros * 100

    with pytest.raises(EncodeError, match="in 'cents', an int would arrive with another value"):
        echo_task(Price).delay(Price(cents=5))


def test_an_excluded_field_with_a_value_is_refused():
    class Order(pydantic.BaseModel):
        cost: int = pydantic.Field(0, exclude=True)

    assert echo_task(Order).delay(Order()).get() == Order()
    with pytest.raises(EncodeError, match="in 'cost'"):
        echo_task(Order).delay(Order(cost=5))
