"""The values that applications pass to tasks, each with its annotation."""

import datetime as dt
import enum
import ipaddress
import sys
import uuid
from collections import Counter, OrderedDict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from decimal import Decimal
from pathlib import Path, PurePosixPath
from typing import Annotated, Any, Literal, NamedTuple, NewType, Protocol, TypedDict
from zoneinfo import ZoneInfo

import attrs
import msgspec
import numpy as np
import pydantic
import sqlmodel
from django.db.models import IntegerChoices, TextChoices
from django.utils.functional import Promise, lazystr
from django.utils.safestring import SafeString

NOON = dt.datetime(2020, 1, 31, 12, tzinfo=dt.timezone.utc)
REPEATED = dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Paris"))
SKIPPED = dt.datetime(2030, 3, 31, 2, 30, tzinfo=ZoneInfo("Europe/Paris"))
DAY = dt.timedelta(days=1)
ID = uuid.UUID("9f0c2f0e-6a52-4c0b-8d53-1f6b7a1d2c3e")
URL = pydantic.HttpUrl("https://shop.example/a?b=1")


class Email(str):
    __slots__ = ()


class Cents(int):
    pass


class Price(int):
    def __new__(cls, amount, currency="EUR"):
        price = super().__new__(cls, amount)
        price.currency = currency
        return price


class Ratio(float):
    pass


class Colour(enum.Enum):
    RED = 1


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2


class Size(TextChoices):
    SMALL = "s", "Small"


class Stars(IntegerChoices):
    FIVE = 5, "Five"


class Point(NamedTuple):
    at: dt.datetime
    file: Path


class Row(TypedDict):
    price: Decimal
    sender: Email


@attrs.define
class Parcel:
    sent: dt.date
    weight: Ratio


@dataclass
class Upload:
    file: Path
    at: pydantic.AwareDatetime
    note: str | None = None


@dataclass
class Note:
    file: Path
    extra: Any


class Tagged(msgspec.Struct):
    at: pydantic.AwareDatetime


class Hook(pydantic.BaseModel):
    url: pydantic.HttpUrl
    wait: dt.timedelta


class Visit(pydantic.BaseModel, strict=True):
    at: pydantic.AwareDatetime
    colour: Colour
    seats: tuple[int, int]
    url: pydantic.HttpUrl
    note: str | None = None


class Series(pydantic.BaseModel):
    days: list[dt.datetime]
    zone: ZoneInfo
    note: str | None = None


class Shift(msgspec.Struct):
    start: dt.datetime
    pay: Decimal


class Cat(pydantic.BaseModel):
    name: str


class Dog(pydantic.BaseModel):
    name: str


class Hero(sqlmodel.SQLModel, table=True):
    id: uuid.UUID = sqlmodel.Field(primary_key=True)
    born: dt.date
    fee: Decimal


class Team(pydantic.BaseModel):
    leader: Hero


class Named(Protocol):
    name: str


@dataclass
class Person:
    name: str


UserId = NewType("UserId", uuid.UUID)
HERO = Hero(id=ID, born=NOON.date(), fee=Decimal("1.50"))

RESTORED = {
    "str": (str, "null"),
    "str subclass": (Email, Email("a@shop.example")),
    "int subclass": (Cents, Cents(250)),
    "float subclass": (Ratio, Ratio(0.5)),
    "safe string": (SafeString, SafeString("<b>7</b>")),
    "enum": (Colour, Colour.RED),
    "flags": (Access, Access.READ | Access.WRITE),
    "text choice": (Size, Size.SMALL),
    "integer choice": (Stars, Stars.FIVE),
    "literal": (Literal["a", "b"], "a"),
    "datetime": (dt.datetime, NOON),
    "time": (dt.time, NOON.time()),
    "timedelta": (dt.timedelta, dt.timedelta(days=-1, microseconds=5)),
    "decimal": (Decimal, Decimal("1.10")),
    "new type": (UserId, ID),
    "path": (Path, Path("/srv/a b.txt")),
    "pure path": (PurePosixPath, PurePosixPath("a/b")),
    "ip address": (ipaddress.IPv4Address, ipaddress.IPv4Address("192.0.2.1")),
    "numpy integer": (np.int64, np.int64(7)),
    "numpy float": (np.float32, np.float32(0.1)),
    "numpy double": (np.float64, np.float64(0.1)),
    "numpy bool": (np.bool_, np.True_),
    "AwareDatetime": (pydantic.AwareDatetime, NOON),
    "NaiveDatetime": (pydantic.NaiveDatetime, NOON.replace(tzinfo=None)),
    "PastDate": (pydantic.PastDate, NOON.date()),
    "UUID4": (pydantic.UUID4, ID),
    "PositiveInt": (pydantic.PositiveInt, 3),
    "constrained decimal": (Annotated[Decimal, pydantic.Field(gt=0)], Decimal(3)),
    "ByteSize": (pydantic.ByteSize, pydantic.ByteSize(1024)),
    "IPvAnyAddress": (pydantic.IPvAnyAddress, ipaddress.IPv6Address("2001:db8::1")),
    "HttpUrl": (pydantic.HttpUrl, URL),
    "model": (Hook, Hook(url=URL, wait=dt.timedelta(seconds=5))),
    "SQLModel": (Hero, HERO),
    "SQLModel in a model": (Team, Team(leader=HERO)),
    "attrs": (Parcel, Parcel(NOON.date(), Ratio(1.5))),
    "dataclass": (Upload, Upload(Path("a"), NOON)),
    "named tuple": (Point, Point(NOON, Path("a"))),
    "typed dict": (Row, {"price": Decimal(1), "sender": Email("a")}),
    "set": (frozenset[Email], frozenset([Email("a"), Email("b")])),
    "sequence": (Sequence[Path], [Path("a")]),
    "mapping": (Mapping[uuid.UUID, dt.date], {ID: NOON.date()}),
    "subclass keys": (dict[Email, int], {Email("a"): 1}),
    "number subclass keys": (dict[Cents, int], {Cents(5): 1}),
    "numpy false": (np.bool_, np.False_),
    "ordered dict": (OrderedDict[str, int], OrderedDict(b=1, a=2)),
    "counter": (Counter[str], Counter("aab")),
    "ordered dict of dates": (OrderedDict[str, dt.date], OrderedDict(a=NOON.date())),
    "ordered dict of choices": (OrderedDict[str, Size], OrderedDict(a=Size.SMALL)),
    "counter of numbers": (Counter[int], Counter([1, 1])),
    "union": (Decimal | int, Decimal(5)),
    "union of models": (Cat | Hook, Hook(url=URL, wait=dt.timedelta(0))),
}
"""Each arrives as it was sent."""
if sys.version_info >= (3, 15):
    from builtins import frozendict

    RESTORED |= {
        "frozen dict": (frozendict[str, int], frozendict(b=1, a=2)),
        "bare frozen dict": (frozendict, frozendict(a=NOON)),
        "frozen dict of dates": (frozendict[int, dt.date], frozendict({1: NOON.date()})),
        "frozen dict with infinity": (frozendict[str, float], frozendict(a=float("inf"))),
    }

ZONED = {
    "datetime": (dt.datetime, REPEATED),
    "skipped hour": (dt.datetime, SKIPPED),
    "optional": (dt.datetime | None, REPEATED),
    "list": (list[dt.datetime], [NOON, REPEATED]),
    "set": (frozenset[dt.datetime], frozenset([REPEATED])),
    "key": (dict[dt.datetime, Colour], {REPEATED: Colour.RED}),
    "named tuple": (Point, Point(REPEATED, Path("a"))),
    "dataclass": (Upload, Upload(Path("a"), REPEATED)),
    "struct": (Shift, Shift(REPEATED, Decimal("1.10"))),
    "AwareDatetime": (pydantic.AwareDatetime, REPEATED),
    "model with a field without a tag": (Series, Series(days=[REPEATED], zone=REPEATED.tzinfo)),
    "strict model": (Visit, Visit(at=REPEATED, colour=Colour.RED, seats=(1, 2), url=URL)),
}
"""Each arrives with its time zone, which ``==`` does not compare."""

SIMPLIFIED = {
    "safe string as str": (str, SafeString("<b>"), "<b>"),
    "lazy text as str": (str, lazystr("Hello"), "Hello"),
    "lazy text in a union": (str | Promise, lazystr("Hello"), "Hello"),
    "choice as str": (str, Size.SMALL, "s"),
    "subclass or text": (Email | str, Email("a"), "a"),
    "choice in a literal": (Literal[Size.SMALL], Size.SMALL, "s"),
    "choice under Any": (Note, Note(Path("a"), {Size.SMALL}), Note(Path("a"), {"s"})),
    "int subclass as int": (int, Cents(5), 5),
    "numpy as int": (list[int], [np.int32(5)], [5]),
    "numpy as float": (dict[str, float], {"a": np.float64(0.5)}, {"a": 0.5}),
    "numpy as bool": (bool, np.False_, False),
    "text as a path": (Path, "a", Path("a")),
    "iterable": (Iterable[uuid.UUID], (ID,), [ID]),
    "optional iterable": (Iterable[Path] | None, [Path("a")], [Path("a")]),
    "any numpy integer": (np.integer, 5, np.int64(5)),
    "any numpy float": (np.floating, np.float32(0.5), np.float64(0.5)),
    "parsed JSON": (pydantic.Json, {"a": 1}, {"a": 1}),
    "Any beside a path": (Note, Note(Path("a"), DAY), Note(Path("a"), DAY)),
    "Any beside a model": (Cat | dict[str, Any], {"a": DAY}, {"a": DAY}),
}
"""Each arrives as its annotated type, with an equal value."""

REFUSED = {
    "path or text": (Path | str, Path("a"), "would arrive as a str.*one type"),
    "text as safe HTML": (SafeString, "<script>", "would arrive as a SafeString"),
    "look-alike models": (Cat | Dog, Dog(name="Rex"), "a Dog would arrive as a Cat"),
    "nested iterable": (list[Iterable[Path]], [[Path("a")]], "would arrive as a str"),
    "datetime as date": (dt.date, NOON, "could not convert"),
    "fraction as int subclass": (Cents, 2.5, "a Cents cannot be made from a float"),
    "subclass with state": (Price, Price(5, "USD"), "a Price would lose its attributes"),
    "any model": (pydantic.BaseModel, Cat(name="Tom"), "a Cat would arrive as a dict"),
    "path beside Any": (Path | dict, Path("a"), "would arrive as a str"),
    "protocol": (Named, Person("Ann"), "a Person would arrive as a dict"),
    "pydantic type in a struct": (Tagged, Tagged(NOON), "could not convert"),
    "naive as aware": (pydantic.AwareDatetime, NOON.replace(tzinfo=None), "timezone"),
    "secret": (pydantic.SecretStr, pydantic.SecretStr("x"), "reference to the secret"),
    "array": (np.ndarray, np.zeros(2), "tolist"),
    "numpy duration": (np.timedelta64, np.timedelta64(1, "s"), "tolist"),
    "generator": (Iterable[int], iter([1]), "pass a list"),
}
"""Each is refused at submit, with this advice."""


def shape(value):
    """A value with the type of each part, for comparing."""
    if isinstance(value, pydantic.BaseModel):
        parts = [getattr(value, name) for name in type(value).model_fields]
    elif is_dataclass(value):
        parts = [getattr(value, field.name) for field in fields(value)]
    elif attrs.has(type(value)):
        parts = attrs.astuple(value, recurse=False)
    elif isinstance(value, dict):
        parts = [part for item in value.items() for part in item]
    elif isinstance(value, (list, tuple, frozenset)):
        parts = sorted(value) if isinstance(value, frozenset) else value
    else:
        return type(value), value
    return type(value), [shape(part) for part in parts]
