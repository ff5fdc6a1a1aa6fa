"""The daylight saving page is correct, and Celery agrees where clocks do not change."""

import random
from datetime import datetime, timedelta, timezone

import pytest
from tests.engine.schedule.schedule_pages import (
    PAGE,
    cases,
    celery_runs,
    dst_page,
    engine_runs,
    runs_near,
    walked_near,
)

UTC = timezone.utc
QUIET = {
    "America/New_York": datetime(2026, 6, 28, tzinfo=UTC),
    "Africa/Casablanca": datetime(2026, 8, 30, tzinfo=UTC),
    "Australia/Lord_Howe": datetime(2027, 1, 30, tzinfo=UTC),
    "UTC": datetime(2028, 2, 27, tzinfo=UTC),
}


def test_runs_match_a_minute_by_minute_search() -> None:
    wanted = cases()
    assert len(wanted) == 90
    for change, _, text in wanted:
        assert runs_near(change, text) == walked_near(change, text), (change, text)


@pytest.mark.usefixtures("real_celery")
def test_the_page_is_up_to_date() -> None:
    assert PAGE.read_text() == dst_page(), "python -m tests.engine.schedule.schedule_pages"


@pytest.mark.usefixtures("real_celery")
def test_celery_agrees_where_clocks_do_not_change() -> None:
    draw = random.Random(20_260_301)
    asked = []
    for zone, begin in QUIET.items():
        for _ in range(6):
            text = " ".join([one(draw, 0, 59), one(draw, 0, 23), day(draw), "*", weekday(draw)])
            asked.append((zone, text, begin, begin + timedelta(days=2)))
    for (zone, text, begin, end), theirs in zip(asked, celery_runs(asked), strict=True):
        ours = engine_runs(zone, text, begin + timedelta(minutes=1), end)
        theirs = [at for at in theirs if at >= begin + timedelta(minutes=1)]
        assert ours == theirs, (zone, text)


def one(draw: random.Random, first: int, last: int) -> str:
    low, high = sorted(draw.sample(range(first, last + 1), 2))
    return draw.choice(
        ["*", f"*/{draw.randint(2, 20)}", f"{low}", f"{low},{high}", f"{low}-{high}"]
    )


def day(draw: random.Random) -> str:
    """Celery wants both days to fit, whatever they begin with: one of them is a star."""
    return draw.choice(["*", "*", "*/2"])


def weekday(draw: random.Random) -> str:
    return draw.choice(["*", "*", "0-3", "1,5,6", "sun"])
