"""The fault comparison finds a task wherever the broker has it."""

import base64
import json
import subprocess
import sys
from contextlib import ExitStack, closing

import amqp
import pytest
from compat.problems import Problem
from faults import injection
from faults.brokers import RabbitMQBroker, RedisBroker, SQSBroker, base
from tests import services

from taskmq_celery.wire.broker.drivers.rabbitmq.holding import ARGUMENTS

pytestmark = pytest.mark.integration

SEND = """
import sys
from celery import Celery
from taskmq_celery.wire.redis.live_workers import LiveWorkers
LiveWorkers.can_run = lambda *_: True  # the chain is native, although no worker runs
app = Celery(broker=sys.argv[1], backend=sys.argv[1])
work = app.task(name="work")(lambda key: None)
work.delay(key="plain:0/0")
(work.si(key="chain:0/0") | work.si(key="chain:0/1")).delay()
"""


@pytest.fixture
def stack(start_service):
    """Closed before the servers are."""
    with ExitStack() as stack:
        yield stack


def test_tasks_are_found_in_the_list_and_in_the_redis_store(stack, start_service):
    server = start_service(services.Redis)
    subprocess.run([sys.executable, "-c", SEND, server.url], check=True)
    sent = {"plain:0/0", "chain:0/0", "chain:0/1"}
    assert RedisBroker(stack, server).locate({*sent, "lost:0/0"}).keys() == sent


@pytest.mark.extended
def test_a_dead_letter_that_a_full_queue_refused_is_not_lost(stack, start_service, monkeypatch):
    server = start_service(services.RabbitMQ)
    broker = RabbitMQBroker(stack, server)
    channel = stack.enter_context(amqp.Connection(f"127.0.0.1:{server.port}")).channel()
    channel.queue_declare("celery", durable=True, auto_delete=False)
    arguments = {**ARGUMENTS, "x-message-ttl": 1, "x-dead-letter-routing-key": "celery"}
    channel.queue_declare("held", durable=True, auto_delete=False, arguments=arguments)
    with injection.full_queue(broker), monkeypatch.context() as patch:
        channel.basic_publish_confirm(amqp.Message("eta:0/0"), routing_key="held")
        services.wait_until(
            lambda: broker.hidden_messages() and not channel.queue_declare("held", True)[1],
            "the message to expire",
        )
        patch.setattr(base, "HIDDEN_TIMEOUT", 0)
        with pytest.raises(Problem, match="1 messages that no consumer can get"):
            broker.locate({"eta:0/0"})
    assert broker.locate({"eta:0/0", "lost:0/0"}) == {"eta:0/0": "celery"}


@pytest.mark.extended
def test_a_delayed_sqs_message_is_not_lost(stack, start_service):
    server = start_service(services.Moto)
    broker = SQSBroker(stack, server)
    envelope = json.dumps({"body": base64.b64encode(b"eta:0/0").decode()})
    with closing(server.client()) as sqs:
        url = sqs.create_queue(QueueName="celery")["QueueUrl"]
        body = base64.b64encode(envelope.encode()).decode()
        sqs.send_message(QueueUrl=url, MessageBody=body, DelaySeconds=3)
    assert broker.locate({"eta:0/0", "lost:0/0"}) == {"eta:0/0": "celery"}
