"""The values of annotated native tasks on their way through Celery's serializer."""

import dataclasses
import datetime
from decimal import Decimal
from zoneinfo import ZoneInfo

import pytest

from celery import Celery
from taskmq.errors import EncodeError
from taskmq.testing import worker_for

PRICE, DAY = Decimal("19.90"), datetime.date(2030, 1, 31)


@dataclasses.dataclass
class Point:
    x: int


@pytest.fixture
def app():
    with Celery("t", broker="memory://", backend="cache+memory://", set_as_current=False) as made:
        yield made


def test_an_unannotated_argument_keeps_its_type_beside_an_annotated_one(app):
    @app.engine.task
    def show(day: datetime.date, other):
        return repr([day, other])

    other = {"price": PRICE, "ranks": {7: {1}}, "document": {"$type": "Order", "id": 1}}
    with worker_for(app) as worker:
        job = show.delay(DAY, other)
        worker.run_until_idle()
        assert job.get(0.1) == repr([DAY, other])
    with pytest.raises(EncodeError, match="argument 'other': a Point would arrive as a dict"):
        show.delay(DAY, Point(1))


def test_a_zoned_datetime_keeps_its_zone_as_an_argument_and_its_offset_as_a_result(app):
    morning = datetime.datetime(2031, 3, 26, 9, tzinfo=ZoneInfo("Europe/Berlin"))

    @app.engine.task
    def same(moment: datetime.datetime) -> datetime.datetime:
        assert repr(moment) == repr(morning)
        return moment

    text = app.task(name="text")(lambda moment: moment.isoformat())
    with worker_for(app) as worker:
        alone, chained = same.delay(morning), (same.s(morning) | text.s()).delay()
        worker.run_until_idle()
        assert alone.get(0.1) == chained.get(0.1) == morning.isoformat()


def test_an_annotated_result_reaches_an_unannotated_task_with_its_type(app):
    @app.engine.task
    def price() -> dict[str, Decimal]:
        return {"net": PRICE}

    @app.engine.task
    def triple(prices):
        return str(prices["net"] * 3)

    with worker_for(app) as worker:
        job = (price.s() | triple.s()).delay()
        worker.run_until_idle()
        assert job.get(0.1) == "59.70"
