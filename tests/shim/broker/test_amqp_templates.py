"""Repeated plain calls reach RabbitMQ from a template, exactly as kombu would send them."""

import datetime
import struct
import time
from contextlib import contextmanager

import pytest
from kombu import Connection, Producer, Queue
from kombu.exceptions import EncodeError, OperationalError
from tests.waiting import wait_for

from celery import Celery, signals
from celery._bridge.publishing import publish
from celery._bridge.publishing.route import as_messages
from celery._bridge.results import records
from taskmq_celery.wire.send_time import sent_at

pytestmark = pytest.mark.integration


@pytest.fixture
def app(proxy, rabbitmq_url):
    with Celery(broker=proxy.through(rabbitmq_url), backend="rpc://", set_as_current=False) as made:
        yield made
        proxy.heal()


@pytest.fixture
def channel(rabbitmq_url):
    with Connection(rabbitmq_url) as connection:
        yield connection.default_channel


@pytest.fixture
def built_in_full(monkeypatch):
    """The ids of the calls that had no template."""
    ids, build = [], publish.broker_message

    def record(app, name, args, kwargs, options):
        ids.append(options["task_id"])
        return build(app, name, args, kwargs, options)

    monkeypatch.setattr(publish, "broker_message", record)
    return ids


def receive(channel, queue="celery"):
    return wait_for(lambda: channel.basic_get(queue, no_ack=True), "a message")


@contextmanager
def connected(signal, receiver):
    signal.connect(receiver)
    try:
        yield
    finally:
        signal.disconnect(receiver)


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"priority": 7},
        {"ignore_result": True},
        {"time_limit": 2.5, "soft_time_limit": 1},
        {"group_id": "group", "group_index": 3, "root_id": "root", "parent_id": "parent"},
        {"reply_to": "réponse", "shadow": "名前", "retries": 2},
        {"group_id": "group", "group_index": 2**31},
        {"eta": datetime.datetime(2100, 1, 2, 3, tzinfo=datetime.timezone.utc)},
    ],
    ids=str,
)
@pytest.mark.parametrize(
    "call",
    [((), {}), (["é\ud800"], {"at": datetime.date(2026, 1, 2)}), (["x" * 300_000], {})],
    ids=["empty", "text", "large"],
)
def test_the_message_equals_the_one_built_in_full(app, channel, built_in_full, options, call):
    for _ in range(2):
        app.send_task("job", *call, task_id="same", **options)
    full, filled = receive(channel), receive(channel)
    assert built_in_full == ["same"]
    first, second = (sent_at(each.properties, time.time()) for each in (full, filled))
    assert 0 < first <= second
    filled.properties["app_id"] = full.properties["app_id"]
    assert (filled.properties, filled.body) == (full.properties, full.body)


def test_calls_of_one_template_keep_their_own_ids_and_arguments(app, channel, built_in_full):
    ids = [app.send_task("job", [n], group_id=f"g{n}", group_index=n).id for n in range(3)]
    headers = [receive(channel).headers for _ in ids]
    assert built_in_full == ids[:1]
    assert [
        (h["id"], h["root_id"], h["group"], h["group_index"], h["argsrepr"]) for h in headers
    ] == [(task_id, task_id, f"g{n}", n, f"[{n}]") for n, task_id in enumerate(ids)]


@pytest.mark.parametrize(
    ("call", "error"),
    [({"args": [object()]}, EncodeError), ({"task_id": "x" * 300}, struct.error)],
    ids=["argument", "long id"],
)
def test_a_call_that_cannot_be_encoded_raises_kombus_error(app, channel, call, error):
    app.send_task("job")
    receive(channel)
    with pytest.raises(error):
        app.send_task("job", **call)
    following = app.send_task("job")
    assert receive(channel).headers["id"] == following.id


def test_a_changed_setting_applies_to_the_next_call(app, channel):
    app.send_task("job")
    app.conf.task_default_delivery_mode = "transient"
    app.send_task("job")
    assert [receive(channel).properties["delivery_mode"] for _ in range(2)] == [2, 1]


@pytest.mark.parametrize("name", ["before_task_publish", "after_task_publish", "task_sent"])
@pytest.mark.filterwarnings("ignore::celery.exceptions.CPendingDeprecationWarning")
@pytest.mark.filterwarnings("ignore::celery.exceptions.CDeprecationWarning")
def test_a_receiver_that_is_connected_later_sees_the_next_call(app, name):
    app.send_task("job")
    senders = []
    with connected(getattr(signals, name), lambda sender, **_: senders.append(sender)):
        app.send_task("job")
    assert senders == ["job"]


def test_a_producer_that_is_patched_later_sees_the_next_call(app, monkeypatch):
    app.send_task("job")
    bodies = []
    monkeypatch.setattr(Producer, "publish", lambda self, body, **_: bodies.append(body[0]))
    app.send_task("job", [1])
    assert bodies == [[1]]


def test_a_message_leaves_no_template_for_calls_that_go_to_a_store(app, channel, tmp_path):
    app.conf.broker_transport_options = {"state": f"sqlite:///{tmp_path}/jobs.db"}
    with as_messages():
        message = app.send_task("job")
    assert receive(channel).headers["id"] == message.id
    assert records.is_known(app, app.send_task("job").id)


def test_a_forked_process_names_itself_as_the_origin(program, rabbitmq_url, channel):
    program.environment["CELERY_BROKER_URL"] = rabbitmq_url
    pids = program.ask("""
        import os
        from celery import Celery

        app = Celery()
        app.send_task("job")
        if (child := os.fork()) == 0:
            app.send_task("job")
            app.close()
            os._exit(0)
        os.waitpid(child, 0)
        app.close()
        print([os.getpid(), child])
    """)
    origins = {receive(channel).headers["origin"].partition("@")[0] for _ in pids}
    assert origins == {f"gen{pid}" for pid in pids}


def test_a_deleted_reply_queue_is_declared_again(app, channel, built_in_full):
    app.send_task("job")
    channel.queue_delete(app.backend.oid)
    app.send_task("job")
    assert len(built_in_full) == 1
    assert channel.queue_declare(app.backend.oid, passive=True).queue == app.backend.oid


def test_the_queue_is_declared_again_on_a_new_connection(app, channel, proxy, built_in_full):
    app.send_task("job")
    receive(channel)
    channel.queue_delete("celery")
    proxy.reset()
    following = app.send_task("job")
    assert len(built_in_full) == 1
    assert receive(channel).headers["id"] == following.id


def test_an_outage_raises_after_the_retries_and_the_next_call_works(app, channel, proxy):
    app.conf.update(result_backend=None, broker_transport_options={"confirm_publish": True})
    first = app.send_task("job")
    proxy.refuse(), proxy.reset()
    with pytest.raises(OperationalError):
        app.send_task("job")
    proxy.heal()
    last = app.send_task("job")
    assert [receive(channel).headers["id"] for _ in range(2)] == [first.id, last.id]


def test_a_pooled_producer_declares_and_publishes_for_the_application(app, channel):
    queue = Queue("own")
    for number in range(2):
        with app.producer_or_acquire() as producer:
            producer.publish(number, routing_key="own", declare=[queue], retry=True)
            producer.exchange.publish("direct", routing_key="own")
    assert [receive(channel, "own").body for _ in range(4)] == ["0", "direct", "1", "direct"]
