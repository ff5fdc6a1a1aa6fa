"""Tests without a worker read the tasks of ``memory://`` through kombu."""

import uuid

import kombu
import pytest
from tests.waiting import PATIENCE

from celery import Celery, chord, current_app, group
from celery._bridge.engine import engine_for
from celery.contrib.testing.worker import start_worker

pytestmark = pytest.mark.unit


@pytest.fixture
def app():
    name = uuid.uuid4().hex  # kombu's queues last as long as the process
    with Celery(broker="memory://", backend="cache+memory://", set_as_current=False) as app:
        app.conf.task_default_queue = name
        app.task(name="add", shared=False)(lambda x, y: x + y)
        yield app


@pytest.fixture
def add(app):
    return app.tasks["add"]


@pytest.fixture(params=["the app's connection", "kombu's own"])
def queue(request, app):
    is_own = request.param == "kombu's own"
    with kombu.Connection("memory://") if is_own else app.connection_for_read() as connection:
        yield connection.SimpleQueue(app.conf.task_default_queue)


def test_tasks_are_read_once_and_in_order(add, queue):
    sent = [add.delay(1, 2), add.apply_async((3,), {"y": 4}, countdown=60, headers={"a": "b"})]
    assert queue.qsize() == 2
    first, second = queue.get_nowait(), queue.get(timeout=PATIENCE)
    assert [each.headers["id"] for each in (first, second)] == [each.id for each in sent]
    assert (first.headers["task"], first.payload[:2]) == ("add", [[1, 2], {}])
    assert (first.headers["argsrepr"], first.headers["eta"]) == ("(1, 2)", None)
    assert (second.payload[:2], second.headers["a"]) == ([[3], {"y": 4}], "b")
    assert second.headers["eta"]
    assert (queue.qsize(), sent[0].state) == (0, "PENDING")
    with pytest.raises(queue.Empty):
        queue.get_nowait()


def test_a_routed_task_is_only_in_its_queue(add, queue):
    name = uuid.uuid4().hex
    add.apply_async((1, 2), queue=name)
    assert queue.channel.queue_declare(name, passive=True).message_count == 1
    assert queue.qsize() == 0


def test_a_chain_is_one_message(add, queue):
    result = (add.s(1, 2) | add.s(3)).delay()
    assert queue.qsize() == 1
    assert [each["args"] for each in queue.get_nowait().payload[2]["chain"]] == [[3]]
    assert (queue.qsize(), result.state) == (0, "PENDING")


@pytest.mark.parametrize("canvas", [group, lambda tasks: chord(tasks, tasks[0].clone())])
def test_each_member_of_a_group_is_a_message(add, queue, canvas):
    canvas([add.s(1, 2), add.s(3, 4)]).delay()
    assert [queue.get_nowait().payload[0] for _ in range(queue.qsize())] == [[1, 2], [3, 4]]


def test_a_purge_on_either_side_empties_the_queue(app, add, queue):
    add.delay(1, 2)
    assert queue.clear() == 1
    add.delay(1, 2)
    assert (app.control.purge(), queue.qsize()) == (1, 0)


def test_a_worker_runs_what_was_counted_or_requeued_but_not_what_was_taken(app, add, queue):
    taken, requeued, counted = add.delay(0, 0), (add.s(1, 2) | add.s(3)).delay(), add.delay(4, 5)
    queue.get_nowait().ack()
    queue.get_nowait().requeue()
    assert queue.qsize() == 2
    with start_worker(app, perform_ping_check=False):
        assert (requeued.get(PATIENCE), counted.get(PATIENCE)) == (6, 9)
    assert taken.state == "PENDING"


def test_memory_carries_celerys_messages_if_they_are_asked_for():
    with Celery(broker="memory://", backend="cache+memory://", set_as_current=False) as app:
        app.conf.update(taskmq_wire="celery", task_default_queue="in-messages")
        (app.signature("first") | app.signature("second")).delay()
        app.send_task("other")
        with app.connection_for_read() as connection:
            message = app.amqp.queues["in-messages"](connection).get(no_ack=True)
        assert [step["task"] for step in message.payload[2]["chain"]] == ["second"]
        assert app.control.purge() == 1


def test_an_engine_that_was_opened_through_current_app_stays_with_its_app():
    with Celery("first", broker="memory://") as first:
        engine_for(current_app)
        first.send_task("add", queue="proxied")
        with Celery("second", broker="memory://elsewhere"), first.connection() as connection:
            assert connection.default_channel.queue_declare("proxied").message_count == 1
