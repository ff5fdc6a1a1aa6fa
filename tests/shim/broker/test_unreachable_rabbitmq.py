"""Publishing while RabbitMQ refuses connections."""

import signal
import threading

import pytest
from kombu.exceptions import OperationalError

NO_SHUTDOWN_DELAY = """
from taskmq_celery.execution import shutdown_deadline
shutdown_deadline.LIMIT = 0.0
"""
# Longer than the 0.6 s for which the default task_publish_retry_policy retries.
OUTAGE_SECONDS = 1.5


@pytest.fixture
def site(proxy, rabbitmq_url, deploy):
    return deploy(proxy.through(rabbitmq_url), confirm_publish=True)


def disconnect(proxy):
    proxy.refuse()
    proxy.reset()


def test_an_rpc_caller_waits_for_the_broker_to_return(site, proxy):
    site.configure("result_backend='rpc://'")
    site.send("note", "before")
    disconnect(proxy)
    healing = threading.Timer(OUTAGE_SECONDS, proxy.heal)
    healing.start()
    try:
        site.send("note", "during")
    finally:
        healing.join()
    assert site.depth() == 2


def test_an_rpc_caller_without_publish_retries_raises(site, proxy):
    site.configure("result_backend='rpc://', task_publish_retry=False")
    site.send("note", "before")
    disconnect(proxy)
    with pytest.raises(OperationalError):
        site.send("note", "during")


def test_a_stopping_worker_gives_up_a_successor_and_the_chain_survives(site, proxy):
    site.configure("broker_connection_timeout=0.5", NO_SHUTDOWN_DELAY)
    worker = site.worker()
    (
        site.app.signature("block", ["first"])
        | site.app.signature("note", ["second"], immutable=True)
    )()
    site.notes(1)
    disconnect(proxy)
    worker.send(signal.SIGTERM)
    worker.wait_for("Warm shutdown")
    site.unblock()
    assert worker.exit_code() == 0
    assert worker.output.count("broker or result backend unavailable") == 1
    proxy.heal()
    site.worker()
    assert site.notes(5) == ["first", "first done", "first", "first done", "second"]
