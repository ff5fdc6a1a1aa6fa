"""A nested value arrives equal and with its types, or is refused: as an argument, a result, the
input of a chain, and a step's value."""

import dataclasses
import datetime as dt
import enum
import math
import random
import typing
import uuid
from collections import Counter, OrderedDict, defaultdict
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any, NamedTuple

import attrs
import msgspec
import pydantic
import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, TaskmqError, current_task
from taskmq.errors import EncodeError
from taskmq.worker import Worker
from taskmq.workflow import chain

pytestmark = pytest.mark.integration

SAMPLES = 150
PLACES = ("argument", "result", "input", "step")
PLAIN, TAGGED, ANNOTATED = range(3)
"""What a value needs to arrive: nothing, tags, or an annotation."""


class Status(enum.Enum):
    PAID = "paid"


class Size(str, enum.Enum):
    SMALL = "s"


class Stars(enum.IntEnum):
    FIVE = 5


class Email(str):
    __slots__ = ()


NOON = dt.datetime(2030, 1, 31, 12, 0, 0, 5)
KEYS = {
    PLAIN: ["", "a", "$type", "value", "1", "é\n"],
    TAGGED: [
        *(Decimal("19.90"), Decimal("1E+30"), uuid.UUID(int=7), b"\xff\0", b""),
        *(NOON, NOON.replace(tzinfo=dt.timezone.utc), NOON.date(), NOON.time()),
        dt.timedelta(days=-1, microseconds=5),
    ],
    ANNOTATED: [Status.PAID, Size.SMALL, Stars.FIVE, Email("a@b.example"), PurePosixPath("a/b")],
}
PLAIN_FORMS = {Size: (str, "s"), Stars: (int, "5"), Email: (str, "a@b.example")}
LEAVES = {
    PLAIN: [*KEYS[PLAIN], None, True, 0, -1, 10**30, 1.0, -0.0, 1e300, "null"],
    TAGGED: [*KEYS[TAGGED], math.nan, -math.inf, Decimal("NaN"), bytearray(b"a")],
    ANNOTATED: KEYS[ANNOTATED],
}


def leaf(draw, table, most, open_share):
    value = draw.choice(table[draw.randint(PLAIN, most)])
    return value, Any if draw.random() < open_share else type(value)


def sample(draw, depth, most, open_share):
    """A value that needs no more than ``most``, and its annotation. ``open_share`` of its leaves
    are annotated as ``Any``."""
    if depth == 0:
        return leaf(draw, LEAVES, most, open_share)
    shapes = {
        PLAIN: [in_list, in_tuple, in_dict],
        TAGGED: [in_set, by_key, by_number, in_dict_subclass],
        ANNOTATED: [in_record, in_record, in_model],
    }
    first = sample(draw, depth - 1, most, open_share)
    second = sample(draw, draw.randrange(depth), most, open_share)
    shape = draw.choice(shapes[draw.randint(PLAIN, most)])
    return shape(draw, first, second, leaf(draw, KEYS, most, open_share))


def in_list(draw, first, second, key):
    return [first[0], first[0]], list[first[1]]


def in_tuple(draw, first, second, key):
    return (first[0], second[0]), tuple[first[1], second[1]]


def in_dict(draw, first, second, key):
    return {draw.choice(KEYS[PLAIN]): first[0], "other": first[0]}, dict[str, first[1]]


def in_set(draw, first, second, key):
    kind = draw.choice([set, frozenset])
    return draw.choice(
        [(kind([key[0]]), kind[key[1]]), (kind([(key[0], 1)]), kind[tuple[key[1], int]])]
    )


def by_key(draw, first, second, key):
    return {key[0]: first[0]}, dict[key[1], first[1]]


def by_number(draw, first, second, key):
    mixed = {1: first[0], "1": first[0], None: first[0], (2, "a"): first[0]}
    return draw.choice([({7: first[0]}, dict[int, first[1]]), (mixed, dict)])


def in_dict_subclass(draw, first, second, key):
    return draw.choice(
        [
            (OrderedDict(b=first[0], a=first[0]), OrderedDict[str, first[1]]),
            (Counter("aab"), Counter[str]),
            (defaultdict(list, a=first[0]), Any),
        ]
    )


def in_record(draw, first, second, key):
    fields = [("first", first[1]), ("second", second[1])]
    kind = draw.choice(
        [
            dataclasses.make_dataclass("Record", fields),
            msgspec.defstruct("Record", fields, rename="upper", tag=True),
            attrs.define(type("Record", (), {"__annotations__": dict(fields)})),
            NamedTuple("Record", fields),
        ]
    )
    return kind(first[0], second[0]), kind


def in_model(draw, first, second, key):
    new_id = pydantic.Field(default_factory=uuid.uuid4)
    kind = pydantic.create_model(
        "Record",
        __config__=pydantic.ConfigDict(arbitrary_types_allowed=True),
        first=(first[1], ...),
        note=(str | None, None),
        id=(uuid.UUID, new_id),
    )
    return kind.model_construct(first=first[0], **draw.choice([{}, {"note": None}])), kind


def fields_of(value):
    if isinstance(value, pydantic.BaseModel):
        return dict(value)
    if isinstance(value, msgspec.Struct):
        return {"type": "Record", "FIRST": value.first, "SECOND": value.second}
    if dataclasses.is_dataclass(value) or attrs.has(type(value)):
        return {"first": value.first, "second": value.second}
    return None


def described(value, *, records=True):
    """A value with the type of each part. A tuple counts as a list, and without ``records`` a
    record counts as its fields."""
    kind, inner = type(value), lambda part: described(part, records=records)
    if (fields := fields_of(value)) is not None:
        given = getattr(value, "model_fields_set", None)
        return (kind, given, inner(fields)) if records else inner(fields)
    if isinstance(value, dict):
        return kind if records else dict, [(inner(key), inner(item)) for key, item in value.items()]
    if isinstance(value, (set, frozenset)):
        return kind, sorted(map(inner, value), key=repr)
    if isinstance(value, (list, tuple)):
        return list if kind is tuple or not records else kind, list(map(inner, value))
    return kind, str(value)


def is_same(got, sent):
    """Whether two `described` values differ only in subclasses that have become plain values."""
    if isinstance(got, (list, tuple)) and isinstance(sent, (list, tuple)):
        if sent and sent[0] in (Size, Stars, Email) and got[0] in (str, int):
            return got == PLAIN_FORMS[sent[0]]
        return len(got) == len(sent) and all(map(is_same, got, sent))
    return got == sent


def with_hints(function, hint, *names):
    function.__annotations__ = {} if hint is None else dict.fromkeys(names, hint)
    return function


def send(app, name, value, hint, input_hint):
    """Submit a job for each place. Returns what they will have seen, and those not refused."""
    seen, jobs = {}, {}

    def receiver(place, annotation):
        take = with_hints(lambda given: seen.update({place: given}), annotation, "given")
        return app.task(name=f"{name}.{place}")(take)

    make = with_hints(lambda: value, hint, "return")
    give = app.task(name=f"{name}.give")(make)
    step = app.task(name=f"{name}.step")(lambda: seen.update(step=current_task().step("s", make)))
    submits = {
        "argument": lambda: receiver("argument", hint).delay(value),
        "input": lambda: chain(give.call(), receiver("input", input_hint).partial()).submit(),
        "result": give.delay,
        "step": step.delay,
    }
    for place, submit in submits.items():
        try:
            jobs[place] = submit()
        except EncodeError:
            continue
    return seen, jobs


def arrivals(app, cases):
    """For each case of `send`, what has arrived, by place. A refused value is missing."""
    sent = [send(app, f"t{number}", *case) for number, case in enumerate(cases)]
    Worker(app).run_until_idle(PATIENCE)
    for (value, hint, _), (seen, jobs) in zip(cases, sent, strict=True):
        for place, job in jobs.items():
            try:
                seen.setdefault(place, job.get(0))
            except TaskmqError as error:
                refusal = str(error)
            else:
                continue
            assert "EncodeError" in refusal or "was not stored" in refusal, (place, value, hint)
        yield value, hint, seen


@pytest.fixture
def app():
    with App(Config(transport="memory://", pool="solo")) as made:
        yield made


def samples(seed, most, open_share=0):
    draw = random.Random(seed)
    return [sample(draw, draw.randrange(4), most, open_share) for _ in range(SAMPLES)]


seeds = pytest.mark.parametrize(
    "seed", [1, *(pytest.param(each, marks=pytest.mark.extended) for each in (2, 3, 4))]
)


@seeds
def test_standard_types_arrive_without_annotations(app, seed):
    cases = [(value, None, None) for value, _ in samples(seed, TAGGED)]
    for value, _, seen in arrivals(app, cases):
        assert list(map(described, seen.values())) == [described(value)] * len(PLACES)


@seeds
def test_other_types_without_annotations_are_refused_but_a_result_may_be_a_dict(app, seed):
    cases = [(value, None, None) for value, _ in samples(seed, ANNOTATED)]
    for value, _, seen in arrivals(app, cases):
        for place, got in seen.items():
            records = place == "argument"
            assert is_same(described(got, records=records), described(value, records=records))


@seeds
@pytest.mark.parametrize(("open_share", "least"), [(0, 0.8), (0.5, 0.7)])
def test_annotated_values_arrive_or_are_refused(app, seed, open_share, least):
    arrived = Counter()
    cases = [(value, hint, hint) for value, hint in samples(seed, ANNOTATED, open_share)]
    for value, hint, seen in arrivals(app, cases):
        arrived.update(seen.keys())
        for place, got in seen.items():
            records = place == "argument" or not is_bare(hint)
            assert is_same(described(got, records=records), described(value, records=records)), hint
    assert min(arrived[place] for place in PLACES) >= least * SAMPLES, arrived


@seeds
def test_an_annotated_result_reaches_a_parameter_without_an_annotation(app, seed):
    cases = [(value, hint, None) for value, hint in samples(seed, ANNOTATED)]
    inputs = [(v, h, seen["input"]) for v, h, seen in arrivals(app, cases) if "input" in seen]
    for value, hint, got in inputs:
        records = not is_bare(hint)
        assert is_same(described(got, records=records), described(value, records=records)), hint
    assert len(inputs) >= SAMPLES / 4


def is_bare(hint):
    """Whether an annotation has only JSON's types and ``Any``, and so names no record."""
    if arguments := typing.get_args(hint):
        return typing.get_origin(hint) in (list, dict) and all(map(is_bare, arguments))
    return hint in (Any, dict, str)
