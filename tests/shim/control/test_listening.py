"""When a worker listens to orders: brokers, pools, settings, and a broker that goes away."""

from __future__ import annotations

import gc
import logging
import os
import warnings
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from kombu.exceptions import OperationalError
from tests import services
from tests.shim.control.working import NAME, make_app, worker_of
from tests.shim.own_queue import OwnQueue
from tests.waiting import PATIENCE, wait_for

from celery import Celery
from celery.worker import WorkController, state
from taskmq_celery.configuration.broker_urls import connection_url

pytestmark = pytest.mark.integration
PONG = {NAME: {"ok": "pong"}}


@pytest.fixture(autouse=True)
def nothing_left_unclosed() -> None:
    """What other tests have left is collected here: a test of this file would fail for it."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        gc.collect()


def asked(app: Any, question: str) -> Any:
    """What the worker answers, asked until it does: on a busy machine it may not listen yet."""
    return wait_for(lambda: getattr(app.control.inspect([NAME], timeout=2.0), question)())


def ping(app: Any) -> Any:
    return asked(app, "ping")


def test_the_pool_grows_and_the_worker_shuts_down_on_command(program: Any, redis_url: str) -> None:
    program.environment["CELERY_BROKER_URL"] = redis_url
    worker = program.ready_worker("-P", "prefork", "-c", "1", "-n", NAME)
    app = Celery(broker=redis_url)
    options = {"destination": [NAME], "reply": True, "timeout": PATIENCE}
    stats = asked(app, "stats")[NAME]
    assert stats["pid"] == worker.pid
    assert len(stats["pool"]["processes"]) == 1
    assert worker.pid not in stats["pool"]["processes"]
    assert app.control.pool_grow(2, **options) == [{NAME: {"ok": "pool will grow"}}]
    assert app.control.pool_shrink(1, **options) == [{NAME: {"ok": "pool will shrink"}}]
    stats = asked(app, "stats")[NAME]
    assert stats["pool"]["max-concurrency"] == 2
    (refused,) = app.control.pool_shrink(2, **options)
    assert "at least 1 slot" in refused[NAME]["error"]
    app.control.shutdown()
    assert worker.exit_code() == os.EX_OK
    assert "Got shutdown from remote" in worker.output
    app.close()


def test_ping_works_on_the_memory_broker() -> None:
    app = make_app("memory://")
    with worker_of(app):
        assert ping(app) == PONG
    app.close()


def test_ping_works_on_rabbitmq(rabbitmq_url: str, tmp_path: Path) -> None:
    app = make_app(f"{rabbitmq_url}?state=sqlite:///{tmp_path}/jobs.db")
    with worker_of(app):
        assert ping(app) == PONG
    app.close()


@pytest.mark.parametrize(
    ("url", "kept"),
    [
        ("amqp://host//?state=sqlite:////jobs.db&heartbeat=5", "amqp://host//?heartbeat=5"),
        ("redis://host/0?lease=3", "redis://host/0"),
        ("sentinel://a:1?lease=3;sentinel://b:2/0", "sentinel://a:1;sentinel://b:2/0"),
        ("rediss://host/0?ssl_cert_reqs=none", "rediss://host/0?ssl_cert_reqs=none"),
        (["redis://a?lease=3", "redis://b"], ["redis://a", "redis://b"]),
        (
            "azurestoragequeues://?sv=1&sig=x@https://h",
            "azurestoragequeues://?sv=1&sig=x@https://h",
        ),
        ("librabbitmq://host//", "pyamqp://host//"),
        (None, None),
    ],
)
def test_a_url_is_converted_for_kombu(url: Any, kept: Any) -> None:
    assert connection_url(url) == kept


def test_a_broker_that_cannot_broadcast_gives_no_replies(caplog):
    with make_app("sqs://dummy:dummy@127.0.0.1:1") as app:
        assert app.control.inspect().ping() is None
        assert app.control.ping() == []
    assert "sqs:// cannot broadcast" in caplog.text


def test_a_worker_with_remote_control_disabled_does_not_listen(redis_url: str) -> None:
    app = make_app(redis_url, worker_enable_remote_control=False)
    with worker_of(app):
        assert app.control.inspect([NAME], timeout=0.3).ping() is None
    app.close()


def test_closing_one_app_leaves_the_pool_of_another_open(redis_url: str) -> None:
    app, other = make_app(redis_url), make_app(redis_url)
    with worker_of(app):
        assert ping(other) == PONG
        other.close()
        assert ping(app) == PONG
    app.close()


def test_remote_control_resumes_after_a_broker_outage(
    start_service: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    lines: list[str] = []
    for name in ("consumer", "connection"):
        heard = logging.getLogger(f"celery.worker.consumer.{name}")
        monkeypatch.setattr(heard, "handle", lambda record: lines.append(record.getMessage()))
    redis = start_service(services.Redis, {"appendonly": "yes"})
    app = make_app(redis.url)
    with worker_of(app, loglevel="INFO"):
        assert ping(app) == PONG
        redis.restart()
        asking = make_app(redis.url)  # with connections of its own
        answers = (asking.control.inspect([NAME], timeout=0.5).ping() for _ in range(40))
        assert any(answer == PONG for answer in answers)
        asking.close()
        assert lines[0].startswith("consumer: Connection to broker lost.")
        assert lines[-1].startswith("Connected to redis://")
    app.close()


def test_a_consumer_step_resumes_after_a_broker_outage(
    start_service: Callable[..., Any],
) -> None:
    own = OwnQueue()

    def publish(body: Any) -> None:
        with make_app(redis.url) as sending:
            own.publish(sending, body)

    redis = start_service(services.Redis, {"appendonly": "yes"})
    app = make_app(redis.url)
    app.steps["consumer"].add(own.step)
    with worker_of(app):
        publish(["before"])
        assert own.got.get(timeout=PATIENCE) == ["before"]
        redis.restart()
        publish(["after"])
        assert own.got.get(timeout=PATIENCE) == ["after"]
    app.close()


def test_broker_reconnects_follow_the_settings(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kombu.utils.functional.sleep", lambda seconds: None)
    app = make_app(f"redis://127.0.0.1:{services.free_port()}/0")
    consumer = WorkController(app=app, pool="solo").consumer
    assert consumer is not None
    app.conf.broker_connection_retry_on_startup = False
    app.conf.broker_connection_max_retries = 1
    errors = consumer.connection_errors
    with pytest.raises(errors):
        consumer.connect()  # the first time
    assert "Trying again" not in caplog.text
    with pytest.raises(OperationalError):
        consumer.connect()
    assert "consumer: Cannot connect to redis://" in caplog.text
    assert "Trying again in 2.00 seconds... (1/1)" in caplog.text
    caplog.clear()
    app.conf.broker_connection_retry = False
    with pytest.raises(errors):
        consumer.connect()
    assert "Trying again" not in caplog.text


def test_a_running_task_that_will_be_redelivered_is_cancelled_on_connection_loss(
    caplog: pytest.LogCaptureFixture,
) -> None:
    app = Celery("t", broker="memory://", set_as_current=False)
    consumer = WorkController(app=app, pool="solo").consumer
    assert consumer is not None
    ended: list[str] = []

    class Running:
        acknowledged = False

        def __init__(self, id: str, acks_late: bool) -> None:
            self.id, self.task = id, SimpleNamespace(acks_late=acks_late)

        def cancel(self, pool: Any, emit_retry: bool = True) -> None:
            ended.append(f"{self.id} {emit_retry}")
            if self.id == "broken":
                raise OSError("gone")

    late, early, broken = Running("late", True), Running("early", False), Running("broken", True)
    done = Running("done", True)
    lost = ConnectionResetError("gone")
    try:
        state.active_requests.update([late, early, broken, done])
        state.successful_requests.add("done")
        with pytest.warns(PendingDeprecationWarning, match="run twice"):
            consumer.on_connection_error_after_connected(lost)
        assert ended == []
        app.conf.worker_cancel_long_running_tasks_on_connection_loss = True
        consumer.on_connection_error_after_connected(lost)
        assert sorted(ended) == ["broken True", "done True", "late True"]
        ended.clear()
        state.active_requests.discard(broken)
        consumer.cancel_active_requests()
        assert sorted(ended) == ["early True", "late False"]
    finally:
        state.reset_state()
    assert f"Trying to re-establish the connection... ({lost!r})" in caplog.text
