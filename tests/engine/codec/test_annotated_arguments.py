"""An argument arrives as its annotated type, or the error names it."""

from __future__ import annotations

import datetime
from collections.abc import Mapping
from decimal import Decimal
from pathlib import PurePosixPath
from typing import TYPE_CHECKING, TypedDict

import pytest

from taskmq import App, Config
from taskmq.errors import EncodeError

pytestmark = pytest.mark.unit

if TYPE_CHECKING:
    from collections.abc import Sequence
    from uuid import UUID


class Row(TypedDict):
    price: Decimal


class Tree(TypedDict):
    children: list[Tree]


def beside(price: Decimal, notes: Sequence[str] = ()) -> Decimal:
    return price * 2


def inside(row: Row) -> Decimal:
    return row["price"] * 2


def keys(prices: Mapping[int, int]) -> Decimal:
    return sum(prices) * 2


def hidden(ids: list[UUID], tree: Tree | None = None, either: Decimal | datetime.date = 0):
    return ids


@pytest.fixture
def app():
    return App(Config(eager=True))


@pytest.mark.parametrize(
    ("function", "args"),
    [(beside, (Decimal(15), ("a",))), (inside, ({"price": Decimal(15)},)), (keys, ({15: 0},))],
)
def test_each_annotation_is_resolved_by_itself(app, function, args):
    assert app.task(function).delay(*args).get() == Decimal(30)


def test_an_argument_that_would_change_its_type_is_refused_by_name(app):
    task = app.task(hidden)
    assert task.delay(["plain"], {"children": []}).get() == ["plain"]
    assert task.delay([Decimal(1)], either=Decimal(1)).get() == [Decimal(1)]
    with pytest.raises(EncodeError, match=r"'ids': a PurePosixPath would arrive .*list\[UUID\]"):
        task.submit_many([([PurePosixPath("a")],)] * 2)
    with pytest.raises(EncodeError, match="'either': a PurePosixPath would arrive as a str"):
        task.delay([], either=PurePosixPath("a"))


def test_a_registered_type_needs_no_annotation(app):
    app.register_codec(Decimal, encode=str, decode=Decimal)
    assert app.task(hidden).delay([Decimal(1)]).get() == [Decimal(1)]


def test_an_argument_that_does_not_fit_is_named_in_the_log(app, caplog):
    app.task(beside).delay("many")
    assert "cannot run: argument 'price': Invalid decimal" in caplog.text


def test_an_option_that_collides_with_a_parameter_is_refused(app):
    clear = app.task(name="clear")(lambda key="*", *, timeout=0: key)
    with pytest.raises(TypeError, match=r"\.delay\(key="):
        clear.submit(key="user:7")
    with pytest.raises(TypeError, match="timeout"):
        clear.submit("a", timeout=5)
    assert clear.submit("user:7", key="once").get() == "user:7"
