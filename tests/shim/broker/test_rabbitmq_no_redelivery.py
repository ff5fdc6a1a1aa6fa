"""A quorum queue with a delivery limit of 0 drops every message that comes back to it."""

import pytest
from kombu import Connection
from tests.shim.broker.rabbitmq_admin import consumer_tags, set_policy, unacknowledged, vhost
from tests.waiting import wait_for

QUEUE = (
    "task_queues=[Queue('celery', queue_arguments="
    "{'x-queue-type': 'quorum', 'x-delivery-limit': 0})]"
)


def test_a_smaller_prefetch_limit_keeps_the_consumer(rabbit, rabbitmq_server):
    """RabbitMQ returns a message that is on its way to a consumer when that is cancelled."""
    rabbit.configure(f"{QUEUE}, worker_prefetch_multiplier=4")
    rabbit.worker("-c", "2")
    rabbit.send("note", "before"), rabbit.notes(1)
    before = consumer_tags(rabbitmq_server, rabbit)
    assert rabbit.app.control.pool_shrink(1, reply=True, limit=1, timeout=60)
    rabbit.send("note", "after", countdown=2), rabbit.notes(2)
    assert consumer_tags(rabbitmq_server, rabbit) == before


def test_replaced_consumers_stay_cancelled(rabbit, rabbitmq_server):
    rabbit.configure(QUEUE)
    for number in range(10):
        rabbit.send("note", number, countdown=3600)
    rabbit.worker()
    rabbit.send("note", "later", countdown=2), rabbit.notes(1)
    assert len(consumer_tags(rabbitmq_server, rabbit)) == 1


@pytest.mark.parametrize("countdown", [None, 5])
def test_a_warm_shutdown_keeps_the_unstarted_tasks(rabbit, rabbitmq_server, countdown):
    rabbit.configure(f"{QUEUE}, worker_prefetch_multiplier=4")
    worker = rabbit.worker()
    rabbit.send("block", "long"), rabbit.notes(1)
    for name in "abc":
        rabbit.send("note", name, countdown=countdown)
    wait_for(lambda: worker.output.count("] received") == 4)
    worker.terminate()
    wait_for(lambda: unacknowledged(rabbitmq_server, rabbit) == 1)
    rabbit.unblock()
    assert worker.wait() == 0
    rabbit.worker()
    assert sorted(rabbit.notes(5)) == ["a", "b", "c", "long", "long done"]


def test_a_task_that_cannot_be_published_again_is_returned_as_in_celery(rabbit, rabbitmq_server):
    rabbit.configure(QUEUE)
    worker = rabbit.worker()
    with Connection(rabbit.url) as connection:
        channel = connection.default_channel
        channel.queue_declare("dropped", durable=True, auto_delete=False)
        policy = {"dead-letter-exchange": "", "dead-letter-routing-key": "dropped"}
        set_policy(rabbitmq_server, rabbit, policy)
        task_id = rabbit.send("note", "later", countdown=3600)
        worker.wait_for(f"{task_id}. received")
        rabbitmq_server.evaluate(
            f'rabbit_auth_backend_internal:set_permissions(<<"guest">>, <<"{vhost(rabbit)}">>, '
            '<<".*">>, <<"^(?!amq.default)">>, <<".*">>, <<"tests">>)'
        )
        assert worker.stop() == 0
        message = wait_for(lambda: channel.basic_get("dropped"))
    assert message.headers["id"] == task_id
    assert message.headers["x-first-death-reason"] == "delivery_limit"
