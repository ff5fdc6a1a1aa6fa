"""Visibility timeouts, predefined queues, FIFO queues and redrive policies."""

import json
import uuid

import boto3
import pytest
from tests.waiting import wait_for


@pytest.fixture
def client(sqs, moto):
    made = boto3.Session().client("sqs", endpoint_url=moto.endpoint)
    yield made
    made.close()


def create(client, suffix="", **attributes):
    name = uuid.uuid4().hex + suffix
    return client.create_queue(QueueName=name, Attributes=attributes)["QueueUrl"]


def test_long_tasks_and_etas_outlast_the_visibility_timeout(sqs):
    sqs.send("block", "long")
    sqs.worker("-c", "2"), sqs.worker("-c", "2")
    sqs.send("note", "eta", countdown=4), sqs.send("note", "last", countdown=4.5)
    assert sorted(sqs.notes(3)) == ["eta", "last", "long"]


def test_predefined_queues_with_fifo_and_redrive(sqs, client):
    failed = create(client)
    arn = client.get_queue_attributes(QueueUrl=failed, AttributeNames=["QueueArn"])["Attributes"]
    policy = json.dumps({"deadLetterTargetArn": arn["QueueArn"], "maxReceiveCount": 1})
    urls = {
        "celery": create(client, RedrivePolicy=policy, VisibilityTimeout="1"),
        "ordered.fifo": create(client, ".fifo", FifoQueue="true"),
        "failed": failed,
    }
    queues = {name: {"url": url} for name, url in urls.items()}
    sqs.configure(queue_name_prefix="", predefined_queues=queues)
    for number in range(5):
        sqs.send("note", number, queue="ordered.fifo")
    sqs.send("reject")
    client.send_message(QueueUrl=urls["celery"], MessageBody="no task")
    worker = sqs.worker("-Q", "celery,ordered.fifo")
    assert sqs.notes(5) == list("01234")
    wait_for(lambda: sqs.depth("failed") == 2)
    assert "'ordered.fifo' has no redrive policy" in worker.output


def test_a_message_that_celery_received_often_still_runs(sqs, client):
    sqs.send("note", "innocent")
    url = client.get_queue_url(QueueName=sqs.options["queue_name_prefix"] + "celery")["QueueUrl"]
    for _ in range(8):
        assert client.receive_message(QueueUrl=url, VisibilityTimeout=0, WaitTimeSeconds=5)[
            "Messages"
        ]
    sqs.worker()
    assert sqs.notes(1) == ["innocent"]
