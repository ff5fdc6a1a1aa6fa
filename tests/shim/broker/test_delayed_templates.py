"""Calls with and without a delay share a template, and each message has its own ``eta``."""

from datetime import datetime, timedelta, timezone

import pytest

from celery import Celery
from celery._bridge.publishing import publish

pytestmark = pytest.mark.integration

NOW = datetime(2100, 1, 2, 3, tzinfo=timezone.utc)
LATER = NOW + timedelta(days=1)


@pytest.fixture(params=["rabbitmq", "redis"])
def app(request):
    url = request.getfixturevalue(f"{request.param}_url")
    with Celery(broker=url, set_as_current=False) as made:
        made.now = lambda: NOW
        yield made


def etas(app, count):
    with app.connection_for_read() as connection:
        messages = [connection.default_channel.basic_get("celery", True) for _ in range(count)]
    return [each.headers["eta"] for each in messages]


def after(seconds):
    return (NOW + timedelta(seconds=seconds)).isoformat()


@pytest.mark.parametrize("first", [{}, {"countdown": 7}, {"eta": LATER}], ids=str)
def test_a_delay_applies_only_to_its_own_call(app, monkeypatch, first):
    app.send_task("job", **first)
    monkeypatch.delattr(publish, "broker_message")
    calls = [
        ({}, None),
        ({"countdown": 1.5}, after(1.5)),
        ({"countdown": 0}, None),
        ({"eta": LATER}, LATER.isoformat()),
        ({"eta": "2100-02-03T04:05:06"}, "2100-02-03T04:05:06"),
        ({"countdown": 9, "eta": LATER}, after(9)),
        ({}, None),
    ]
    for options, _ in calls:
        app.send_task("job", **options)
    assert etas(app, 1 + len(calls))[1:] == [eta for _, eta in calls]


def test_the_countdown_of_a_route_applies_to_each_call_without_its_own(app):
    app.conf.task_routes = {"job": {"countdown": 30}}
    for countdown in (5, None, None, 6):
        app.send_task("job", countdown=countdown)
    assert etas(app, 4) == [after(5), after(30), after(30), after(6)]


def test_a_countdown_out_of_range_sends_nothing(app):
    app.send_task("job")
    with pytest.raises(ValueError, match="countdown is out of range"):
        app.send_task("job", countdown=-(2**40))
    app.send_task("job", countdown=1)
    assert etas(app, 2) == [None, after(1)]
