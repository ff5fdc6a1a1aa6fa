"""The TLS mode of the Redis service, and the SQS service."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import kombu
import pytest
import redis
from tests import services


def test_redis_with_tls_serves_only_encrypted_connections(start_service):
    server = start_service(services.Redis, tls=True)
    server.cli("set", "key", "value")
    with redis.Redis.from_url(server.url, ssl_ca_certs=str(server.certificate)) as client:
        assert client.get("key") == b"value"
    plain = redis.Redis.from_url(server.url.replace("rediss:", "redis:"))
    with plain, pytest.raises(redis.ConnectionError):
        plain.ping()


@pytest.mark.extended
def test_moto_carries_a_kombu_message(moto, monkeypatch):
    for name, value in moto.client_environment.items():
        monkeypatch.setenv(name, value)
    connection = kombu.Connection(moto.url, transport_options=moto.transport_options)
    with connection, connection.SimpleQueue("by-kombu") as queue:
        queue.put({"order": 7})
        message = queue.get(timeout=30)
        message.ack()
    assert message.payload == {"order": 7}


@pytest.fixture
def sqs(moto):
    with closing(moto.client()) as client:
        yield client


def test_concurrent_long_polls_receive_each_message_once(sqs):
    url = sqs.create_queue(QueueName="orders", Attributes={"VisibilityTimeout": "600"})["QueueUrl"]
    bodies = [str(number) for number in range(8)]
    with ThreadPoolExecutor(len(bodies)) as threads:
        polls = [
            threads.submit(sqs.receive_message, QueueUrl=url, WaitTimeSeconds=20) for _ in bodies
        ]
        for body in bodies:
            sqs.send_message(QueueUrl=url, MessageBody=body)
    assert sorted(poll.result()["Messages"][0]["Body"] for poll in polls) == bodies


def test_a_long_poll_gets_the_next_message_when_its_fifo_group_is_released(sqs):
    attributes = {"FifoQueue": "true", "ReceiveMessageWaitTimeSeconds": "20"}
    url = sqs.create_queue(QueueName="orders.fifo", Attributes=attributes)["QueueUrl"]
    for body in ("first", "second"):
        sqs.send_message(
            QueueUrl=url, MessageBody=body, MessageGroupId="all", MessageDeduplicationId=body
        )
    (first,) = sqs.receive_message(QueueUrl=url)["Messages"]
    with ThreadPoolExecutor(1) as threads:
        poll = threads.submit(sqs.receive_message, QueueUrl=url)
        assert not sqs.receive_message(QueueUrl=url, WaitTimeSeconds=1).get("Messages")
        sqs.delete_message(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    assert poll.result()["Messages"][0]["Body"] == "second"


def test_a_long_poll_on_a_missing_queue_is_an_error(sqs):
    with pytest.raises(sqs.exceptions.QueueDoesNotExist):
        sqs.receive_message(QueueUrl="missing")
