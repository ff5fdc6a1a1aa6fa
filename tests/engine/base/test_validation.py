"""Each check names what is wrong and what would be right, in one line."""

import math
from typing import Any

import pytest

from taskmq.base import validation
from taskmq.base.validation import Check
from taskmq.errors import ConfigError

pytestmark = pytest.mark.unit

GOOD: list[tuple[Check, list[Any]]] = [
    (validation.positive, [1, 0.001, 10**9]),
    (validation.not_negative, [0, 0.0, 5]),
    (validation.count, [1, 10**6]),
    (validation.priority, [-9, 0, 9]),
    (validation.boolean, [True, False]),
    (validation.name_of, ["email", "a b"]),
    (validation.text, [" ", "order 42 "]),
    (validation.text_map, [{}, {"a": "b"}]),
    (validation.one_of("solo", "threads"), ["solo", "threads"]),
    (validation.optional(validation.count), [None, 3]),
]
BAD: list[tuple[Check, list[Any], str]] = [
    (validation.positive, [0, -1, "5", None, True, math.nan, math.inf], "lease must be"),
    (validation.not_negative, [-0.1, "0", None, False, math.inf], "lease must be"),
    (validation.count, [0, -1, 1.0, "1", None, True], "lease must be a whole number"),
    (validation.priority, [-10, 10, 1.5, "3", True, None], "lease must be"),
    (validation.boolean, [0, 1, "true", None], "lease must be True or False"),
    (validation.name_of, ["", " x", "x\n", None, 5, b"x"], "lease must be a name"),
    (validation.text, ["", None, 5, b"x"], "lease must be a non-empty str"),
    (validation.text_map, [None, [], {"a": 1}, {1: "a"}], "lease must be a dict of str to str"),
    (validation.one_of("solo", "threads"), ["thread", None], "lease must be one of solo, threads"),
    (validation.optional(validation.count), [0, "x"], "lease must be a whole number"),
]


@pytest.mark.parametrize(("check", "value"), [(c, v) for c, values in GOOD for v in values])
def test_valid_values_pass(check: Check, value: object) -> None:
    check("lease", value)


@pytest.mark.parametrize(
    ("check", "value", "start"), [(c, v, text) for c, values, text in BAD for v in values]
)
def test_invalid_values_are_refused_in_one_line(check: Check, value: object, start: str) -> None:
    with pytest.raises(ConfigError) as caught:
        check("lease", value)
    assert str(caught.value).startswith(start)
    assert "\n" not in str(caught.value).replace(repr(value), "")


def test_one_of_suggests_the_closest_choice() -> None:
    with pytest.raises(ConfigError, match="did you mean 'threads'"):
        validation.one_of("solo", "threads")("pool", "thread")


def test_nearest_suggests_nothing_without_a_close_match() -> None:
    assert validation.nearest("zzz", ["concurrency"]) == ""
    assert validation.nearest("concurency", ["lease", "concurrency"]) == (
        "; did you mean 'concurrency'?"
    )
