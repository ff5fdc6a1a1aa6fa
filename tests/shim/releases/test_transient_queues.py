"""Celery 5.6's transient queues, on a RabbitMQ that reports the version which refuses them."""

import pytest

from celery import Celery

CHOSEN = {"control_queue_exclusive": False, "event_queue_exclusive": False}


@pytest.mark.parametrize(
    ("version", "settings", "is_exclusive"),
    [("4.2.1", {}, False), ("4.3.0", {}, True), ("4.3.0", CHOSEN, False)],
)
def test_control_and_event_queues_are_exclusive_where_they_must_be(
    rabbitmq_url, version, settings, is_exclusive
):
    app = Celery(broker=rabbitmq_url, set_as_current=False, **settings)
    with app, app.connection_for_read() as connection, app.connection_for_read() as other:
        connection.connection.server_properties["version"] = version
        mailbox = app.control.mailbox
        events = app.events.Receiver(connection).queue
        for queue in mailbox.get_queue("w"), mailbox.get_reply_queue(), events:
            queue(connection.default_channel).declare()
            if is_exclusive:
                with pytest.raises(other.channel_errors, match="RESOURCE_LOCKED"):
                    other.channel().queue_declare(queue.name, passive=True)
            else:
                assert other.channel().queue_declare(queue.name, passive=True).queue == queue.name


@pytest.mark.parametrize(("version", "is_durable"), [("4.2.1", False), ("4.3.0", True)])
def test_the_reply_queue_is_durable_where_it_must_be(rabbitmq_url, version, is_durable):
    app = Celery(broker=rabbitmq_url, backend="rpc://", set_as_current=False)
    with app, app.connection_for_read() as connection:
        connection.connection.server_properties["version"] = version
        queue = app.backend.binding(connection.default_channel)
        queue.declare()
        assert queue.durable is is_durable
