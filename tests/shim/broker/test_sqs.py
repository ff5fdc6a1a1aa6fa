"""Visibility timeouts, predefined queues, FIFO queues and redrive policies."""

import json
import uuid

import boto3
import pytest
from tests.waiting import wait_for

from taskmq_celery.wire.broker import findings
from taskmq_celery.wire.broker.fetched import NOTES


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


def test_predefined_queues_work_with_fifo_and_redrive(sqs, client):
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


def test_running_scheduled_and_unknown_tasks_do_not_block_a_fifo_queue(sqs):
    sqs.configure("task_default_queue='jobs.fifo'")
    sqs.send("note", "tomorrow", countdown=86_400), sqs.send("unknown"), sqs.send("block", "long")
    worker = sqs.worker("-c", "2")
    sqs.notes(1)
    for number in range(3):
        sqs.send("note", number)
    assert sqs.notes(4) == ["long", *"012"]
    assert "'jobs.fifo' is FIFO" in worker.output
    assert any("'jobs.fifo' is FIFO" in line for line in findings(sqs.app))


def test_a_busy_worker_leaves_a_fifo_queue_to_the_others(sqs):
    sqs.configure("task_default_queue='jobs.fifo'")
    sqs.send("block", "long")
    sqs.worker()
    sqs.notes(1)
    sqs.send("note", "next")
    sqs.worker()
    assert sqs.notes(2) == ["long", "next"]


def test_an_acks_late_task_on_a_fifo_queue_survives_its_worker(sqs):
    sqs.configure("task_default_queue='jobs.fifo', task_acks_late=True")
    sqs.send("block", "long")
    worker = sqs.worker("-P", "threads")
    sqs.notes(1)
    worker.kill()
    sqs.worker()
    assert sqs.notes(2) == ["long", "long"]


DENY = """
import botocore.client, botocore.exceptions
call = botocore.client.BaseClient._make_api_call
def deny(client, operation, parameters):
    if operation.startswith("ChangeMessageVisibility"):
        raise botocore.exceptions.ClientError({"Error": {"Code": "AccessDenied"}}, operation)
    return call(client, operation, parameters)
botocore.client.BaseClient._make_api_call = deny
"""


def test_without_permission_to_extend_a_long_task_runs_once(sqs):
    sqs.configure(code=DENY)
    sqs.send("block", "long")
    sqs.worker()
    worker = sqs.worker("-c", "2")
    sqs.send("note", "eta", countdown=4)
    assert sqs.notes(2) == ["long", "eta"]
    assert "denies sqs:ChangeMessageVisibility" in worker.output


def test_a_message_that_celery_received_often_still_runs(sqs, client):
    sqs.send("note", "innocent")
    url = client.get_queue_url(QueueName=sqs.options["queue_name_prefix"] + "celery")["QueueUrl"]
    for _ in range(8):
        assert client.receive_message(QueueUrl=url, VisibilityTimeout=0, WaitTimeSeconds=5)[
            "Messages"
        ]
    sqs.worker()
    assert sqs.notes(1) == ["innocent"]


def send_for_last_run(site, task, *args, **options):
    """Send a task that has been counted in four of the five permitted crashes."""
    headers = {NOTES: json.dumps({"crashes": 4})}
    return site.app.send_task(task, args, headers=headers, **options).id


SLOW_CRASH = """
@app.task(name="slow_crash")
def slow_crash():
    time.sleep(0.5)  # long enough for a worker to open its next poll
    crash()
"""


@pytest.mark.parametrize("queue", ["celery", "other"])
def test_the_poll_of_a_crashed_worker_does_not_cap_another_task(sqs, queue):
    sqs.configure(code=SLOW_CRASH, wait_time_seconds=2)
    culprit = send_for_last_run(sqs, "slow_crash")
    options = "-P", "solo", "--prefetch-multiplier", "4", "-Q", "celery,other"
    assert sqs.program.worker(*options, "--without-mingle").exit_code() == -9
    send_for_last_run(sqs, "note", "innocent", queue=queue)
    sqs.worker("-Q", "celery,other")
    wait_for(lambda: sqs.depth("taskmq.dead") + len(sqs.notes()) == 3)
    assert sqs.notes() == ["crash", "innocent"]
    assert [letter.id for letter in sqs.dead_letters.list()] == [culprit]


def test_a_long_last_run_stops_fetching_only_for_a_while(sqs):
    sqs.configure(code="import taskmq_celery.wire.broker.dispatcher as d; d.MAX_ISOLATION = 3")
    send_for_last_run(sqs, "block", "long")
    sqs.worker("-c", "2")
    sqs.notes(1)
    sqs.send("note", "next")
    assert sqs.notes(2) == ["long", "next"]
