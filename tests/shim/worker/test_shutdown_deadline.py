"""A stopping worker gives up a result write only if its Redis is in trouble."""

import pytest
from tests import services

from celery import Celery
from taskmq_celery.execution import shutdown_deadline


@pytest.fixture
def server(start_service):
    return start_service(services.Redis)


@pytest.fixture
def backend(server, monkeypatch):
    """In a worker that is stopping, and whose deadline has passed."""
    monkeypatch.setattr(shutdown_deadline, "_State", type("State", (), {}))
    monkeypatch.setattr(shutdown_deadline, "LIMIT", -1.0)
    shutdown_deadline.prepare()
    shutdown_deadline.begin_shutdown()
    with Celery(broker="memory://", backend=server.url, set_as_current=False) as app:
        yield app.backend


def store(backend):
    shutdown_deadline.call_bounded(lambda: backend.store_result("task", 7, "SUCCESS"))


def test_a_late_write_to_a_healthy_redis_succeeds(backend):
    store(backend)
    assert backend.get_result("task") == 7


@pytest.mark.parametrize("trouble", [services.Redis.kill, services.Redis.pause])
def test_a_late_write_to_an_unavailable_redis_is_given_up(backend, server, trouble):
    trouble(server)
    with pytest.raises(shutdown_deadline.ShutdownDeadline):
        store(backend)
