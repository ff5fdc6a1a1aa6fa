"""The settings that limit how long a producer or a worker waits for Redis."""

from concurrent.futures import ThreadPoolExecutor, as_completed
from unittest.mock import Mock

import pytest
import redis
from tests.waiting import PATIENCE

from celery._bridge.engine import engine_for
from celery.exceptions import OperationalError
from celery.worker.reconnecting import stop_if_out_of_retries

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("wire", ["auto", "celery"])
@pytest.mark.parametrize("steps", [1, 2])
def test_a_call_beyond_the_pool_limit_times_out_while_redis_stalls(site, proxy, wire, steps):
    app = site.app(
        broker_url=proxy.url,
        result_backend=None,
        broker_pool_limit=2,
        broker_pool_acquire_timeout=0.1,
        taskmq_wire=wire,
    )

    @app.task(shared=False)
    def step(value=None):
        return value

    def call():
        return (step if steps == 1 else step.s() | step.s()).delay()

    call()
    proxy.stall()
    with ThreadPoolExecutor(3) as threads:
        calls = [threads.submit(call) for _ in range(3)]
        try:
            error = next(as_completed(calls, PATIENCE)).exception()
        finally:
            proxy.heal()
    assert isinstance(error, OperationalError)
    assert "broker_pool_acquire_timeout" in str(error)
    assert sum(each.exception() is None for each in calls) == 2


@pytest.mark.parametrize(
    ("settings", "seconds", "stops"),
    [
        ({}, 10**6, False),
        ({"broker_connection_max_retries": 0}, 10**6, False),
        ({"broker_connection_max_retries": None}, 10**6, False),
        ({"broker_connection_max_retries": 3}, 11, False),
        ({"broker_connection_max_retries": 3}, 12, True),
        ({"broker_connection_max_retries": 18}, 335, False),
        ({"broker_connection_max_retries": 18}, 336, True),
        ({"broker_connection_retry": False}, 0, True),
    ],
)
def test_a_worker_stops_when_its_retries_would_have_ended(site, settings, seconds, stops):
    consumer = Mock(app=site.app(**settings), closing=False)
    stop_if_out_of_retries(consumer, ConnectionError("refused"), seconds)
    assert consumer.controller.stop.called == stops


def test_a_late_reply_is_not_reported_as_a_lost_connection(site):
    transport, reported = engine_for(site.app()).transport, []
    transport.intake.on_outage = lambda error, _: reported.append(error)
    late, lost = redis.TimeoutError("late"), redis.ConnectionError("lost")
    listener = transport.listen(["celery"])
    try:
        for error in (late, lost, late):
            listener.on_failure(error)
        listener.on_reconnect()
        listener.on_failure(late)
    finally:
        listener.close()
    assert reported == [lost, late]
