"""Celery's crontab fields and beat entries as native schedules."""

from datetime import timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from celery.schedules import crontab
from taskmq.compat import celery_crontab, celery_schedules
from taskmq.errors import ConfigError
from taskmq.schedule import cron, every
from taskmq.schedule.fields import parse

pytestmark = pytest.mark.unit


def fields(first, last, names=()):
    number = st.integers(first, last)
    value = st.one_of(number.map(str), *([st.sampled_from(names)] if names else []))
    span = st.just("*") | st.tuples(value, value).map("-".join)
    step = st.just("") | st.integers(1, 70).map(lambda each: f"/{each}")
    item = value | st.tuples(span, step).map("".join)
    return number | st.sets(number, min_size=1) | st.lists(item, min_size=1).map(",".join)


@given(
    fields(0, 59),
    fields(0, 23),
    fields(0, 6, ("sun", "Monday", "FRI")),
    fields(1, 28),
    fields(1, 12, ("jan", "October")),
)
def test_a_crontab_matches_the_times_that_it_matches_in_celery(minute, hour, weekday, day, month):
    expected = crontab(minute, hour, weekday, day, month)
    found = parse(celery_crontab(minute, hour, weekday, day, month))
    assert (set(found.minutes), set(found.hours)) == (expected.minute, expected.hour)
    assert (found.days, found.months) == (expected.day_of_month, expected.month_of_year)
    assert found.weekdays == expected.day_of_week
    assert found.both_days


@pytest.mark.parametrize("minute", ["", "60", "-1", "5/2", "*/0", "1,,2", "soon", [], [99]])
def test_an_invalid_crontab_field_is_named(minute):
    with pytest.raises(ConfigError, match="in minute is not valid; use"):
        celery_crontab(minute)


def test_beat_entries_become_schedules():
    entries = {
        "a": {"task": "t", "schedule": celery_crontab("*/10"), "args": [1], "kwargs": None},
        "b": {"task": "t", "schedule": timedelta(hours=1), "options": {"time_limit": 5}},
        "c": {"task": "t", "schedule": 30, "options": {"queue": "q", "priority": None}},
    }
    assert celery_schedules(entries) == [
        cron("t", "*/10 * * * *", name="a", args=(1,)),
        every("t", seconds=3600, from_last_run=True, name="b", options={"hard_timeout": 5}),
        every("t", seconds=30, from_last_run=True, name="c", options={"queue": "q"}),
    ]


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ({"schedule": object()}, "expected seconds, a timedelta"),
        ({"schedule": 5, "relative": True}, "no relative intervals"),
        ({"schedule": 5, "options": {"exchange": "x"}}, "the option exchange"),
        ({"shedule": 5}, "got task, shedule"),
    ],
)
def test_an_entry_that_cannot_be_kept_is_refused(entry, message):
    with pytest.raises(ConfigError, match=f"schedule 'sweep': .*{message}"):
        celery_schedules({"sweep": {"task": "t", **entry}})
