"""With no option set, a call that returns has reached RabbitMQ."""

import pickle
from collections import Counter
from contextlib import ExitStack

import pytest
from kombu import Connection, Exchange, Producer, Queue
from kombu.exceptions import OperationalError
from tests import services
from tests.shim.broker.test_rabbitmq_outages import alarm

from celery import Celery, group, signals
from celery._bridge.publishing.republishing import resuming
from taskmq_celery.wire import amqp_confirms, amqp_publishers

pytestmark = pytest.mark.integration

FULL_AT_5 = [Queue("celery", queue_arguments={"x-max-length": 5, "x-overflow": "reject-publish"})]


@pytest.fixture
def task_on():
    with ExitStack() as stack:

        def make(url, **settings):
            app = stack.enter_context(Celery(broker=url, set_as_current=False))
            app.conf.update(settings)
            return app.task(name="note", shared=False)(lambda number: None)

        yield make


@pytest.fixture
def before_publish():
    """Connects a function of the task's argument to ``before_task_publish``."""
    with ExitStack() as stack:

        def connect(function):
            def receiver(body, **_):
                function(body[0][0])

            signals.before_task_publish.connect(receiver, weak=False)
            stack.callback(signals.before_task_publish.disconnect, receiver)

        yield connect


def queued(url):
    with Connection(url) as connection:
        messages = iter(lambda: connection.default_channel.basic_get("celery", no_ack=True), None)
        return [connection.default_channel.message_to_python(m).decode()[0][0] for m in messages]


def with_own_connection(task, number):
    with task.app.connection_for_write() as connection:
        task.apply_async([number], producer=Producer(connection))


WAYS = {
    "delay": lambda task, number: task.delay(number),
    "expires": lambda task, number: task.apply_async([number], expires=600),
    "group": lambda task, number: group(task.s(number)).delay(),
    "own connection": with_own_connection,
}


@pytest.mark.parametrize("way", WAYS)
def test_a_full_queue_raises(task_on, rabbitmq_url, way):
    task = task_on(rabbitmq_url, task_queues=FULL_AT_5)
    for number in range(5):
        WAYS[way](task, number)
    with pytest.raises(OperationalError, match="queue is full"):
        WAYS[way](task, 5)
    assert queued(rabbitmq_url) == [0, 1, 2, 3, 4]
    WAYS[way](task, 6)
    assert queued(rabbitmq_url) == [6]


@pytest.mark.parametrize("way", ["delay", "expires", "group"])
@pytest.mark.parametrize("exchange", ["direct", "topic"])
def test_a_deleted_queue_is_declared_again(task_on, rabbitmq_url, way, exchange):
    queues = [Queue("celery", Exchange("celery", exchange), "celery")]
    task = task_on(rabbitmq_url, task_queues=queues, broker_pool_limit=1)
    for _ in range(2):
        WAYS[way](task, 0)
    with Connection(rabbitmq_url) as connection:
        connection.default_channel.queue_delete("celery")
    for number in (1, 2):
        WAYS[way](task, number)
    assert queued(rabbitmq_url) == [1, 2]


def test_a_whole_group_reaches_a_deleted_queue_once_and_in_order(task_on, rabbitmq_url):
    task = task_on(rabbitmq_url, broker_pool_limit=1)
    task.delay(0)
    with Connection(rabbitmq_url) as connection:
        connection.default_channel.queue_delete("celery")
    group(task.s(number) for number in range(300)).delay()
    assert queued(rabbitmq_url) == list(range(300))


def test_a_queue_that_cannot_be_restored_raises(task_on, rabbitmq_url, monkeypatch):
    task = task_on(rabbitmq_url, broker_pool_limit=1, task_publish_retry=False)
    task.delay(0)
    with Connection(rabbitmq_url) as connection:
        connection.default_channel.queue_delete("celery")
    monkeypatch.setattr(amqp_confirms._ConfirmedChannel, "queue_declare", lambda *_, **__: None)
    with pytest.raises(OperationalError, match="missing"):
        task.delay(1)


def test_confirms_can_be_turned_off(task_on, rabbitmq_url):
    options = {"confirm_publish": False}
    task = task_on(rabbitmq_url, task_queues=FULL_AT_5, broker_transport_options=options)
    assert len([task.delay(number) for number in range(8)]) == 8


@pytest.mark.parametrize("way", ["delay", "group"])
def test_a_call_on_a_silently_dropped_connection_is_sent_again(
    task_on, proxy, rabbitmq_url, monkeypatch, way
):
    monkeypatch.setattr(amqp_publishers, "SILENCE_TIMEOUT", 0.5)
    task = task_on(proxy.through(rabbitmq_url))
    WAYS[way](task, 0)
    proxy.strand()
    WAYS[way](task, 1)
    assert set(queued(rabbitmq_url)) == {0, 1}


@pytest.mark.parametrize("options", [{}, {"confirm_publish": True}])
def test_a_group_waits_once(task_on, rabbitmq_url, monkeypatch, options):
    waits, wait_for = [], amqp_confirms._ConfirmedChannel.wait_for
    monkeypatch.setattr(
        amqp_confirms._ConfirmedChannel, "wait_for", lambda *given: waits.append(wait_for(*given))
    )
    task = task_on(rabbitmq_url, broker_pool_limit=1, broker_transport_options=options)
    group(task.s(number) for number in range(300)).delay()
    assert (len(waits), queued(rabbitmq_url)) == (1, list(range(300)))
    monkeypatch.setattr(amqp_confirms, "MAX_UNCONFIRMED", 100)
    group(task.s(number) for number in range(300)).delay()
    assert (len(waits), queued(rabbitmq_url)) == (4, list(range(300)))


def test_a_group_is_whole_after_a_connection_is_lost_in_its_middle(
    task_on, proxy, rabbitmq_url, before_publish
):
    faults = {10: proxy.strand, 20: proxy.reset}
    before_publish(lambda number: faults.pop(number, lambda: None)())
    task = task_on(proxy.through(rabbitmq_url))
    group(task.s(number) for number in range(30)).delay()
    assert set(queued(rabbitmq_url)) == set(range(30))


def test_a_worker_sends_the_refused_part_of_a_group_again(task_on, rabbitmq_url):
    task, published = task_on(rabbitmq_url, task_queues=FULL_AT_5), Counter()
    task.app._confirm_publishes()
    tasks = group([task.s(number) for number in range(8)])
    tasks.freeze()
    with resuming(published), pytest.raises(OperationalError):
        tasks.delay()
    first = queued(rabbitmq_url)
    with resuming(published):
        tasks.delay()
    assert sorted(first + queued(rabbitmq_url)) == list(range(8))


def test_a_call_raises_during_an_alarm_and_works_after_it(task_on, start_service, monkeypatch):
    server = start_service(services.RabbitMQ)
    task = task_on(server.url)
    task.delay(0)
    with alarm(server), monkeypatch.context() as patch:
        patch.setattr(amqp_confirms, "TIMEOUT", 2.0)
        with pytest.raises(OperationalError, match=r"disk alarm\. The message may still arrive"):
            task.delay(1)
    task.delay(2)
    assert set(queued(server.url)) - {1} == {0, 2}


def test_connections_stay_comparable_and_picklable(task_on):
    app = task_on("amqp://127.0.0.1:1//").app
    copy = pickle.loads(pickle.dumps(app.connection()))  # noqa: S301  # our own data
    assert copy.__eqhash__() == app.connection().clone().__eqhash__()
