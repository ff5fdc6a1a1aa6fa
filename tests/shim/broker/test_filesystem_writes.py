"""On ``filesystem://``, kombu's consumers never see a file that is still being written."""

import os
import sys
from json import JSONDecodeError
from pathlib import Path

import pytest
from kombu import Exchange, Producer
from kombu.exceptions import ChannelError


@pytest.fixture
def channel(files):
    with files.app.connection() as connection:
        yield connection.default_channel


def test_a_consumer_that_polls_during_a_publish_gets_the_whole_message(channel):
    received = []

    def poll(*_):
        if message := channel.basic_get("replies", no_ack=True):
            received.append(message.payload)

    sys.setprofile(poll)  # at each call and return
    try:
        Producer(channel).publish({"ok": "pong"}, routing_key="replies")
    finally:
        sys.setprofile(None)
    assert received == [{"ok": "pong"}]


def test_an_exchange_whose_first_binding_is_being_written_has_no_queues(channel):
    producer = Producer(channel, Exchange("news", "fanout"))
    (channel.control_folder / "news.exchange").touch()
    producer.publish("unheard")
    assert [each.name for each in Path(channel.data_folder_out).iterdir()] == ["news.exchange"]


@pytest.mark.parametrize(("text", "times"), [("", (0, 0)), ("[[", None)], ids=["empty", "cut off"])
def test_publishing_to_a_damaged_exchange_raises(channel, text, times):
    producer = Producer(channel, Exchange("orders", "direct"))
    file = channel.control_folder / "orders.exchange"
    file.write_text(text)
    os.utime(file, times)
    with pytest.raises(JSONDecodeError):
        producer.publish("order", routing_key="orders")


def test_a_failed_write_raises_and_leaves_no_file(channel):
    with pytest.raises(ChannelError, match=r"cannot write a message to .*box.*too long"):
        Producer(channel).publish("lost", routing_key="q" * 300)
    assert list(Path(channel.data_folder_out).iterdir()) == []
