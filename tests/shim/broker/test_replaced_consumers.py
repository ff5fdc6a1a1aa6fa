"""When a replaced consumer is registered again. Until then, a dying node strands its messages."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from taskmq_celery.wire.broker.drivers.rabbitmq import channel, replaced_consumers
from taskmq_celery.wire.broker.drivers.rabbitmq.replaced_consumers import INTERVAL, Consumer


@pytest.fixture
def site(monkeypatch):
    """A consumer with four messages, which was just replaced."""
    site = SimpleNamespace(now=100.0, register=Mock(return_value=True))
    for module in (channel, replaced_consumers):
        monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: site.now))
    monkeypatch.setattr(channel, "Fetched", Mock())
    site.channel = channel.Channel(Mock())
    site.consumer = Consumer(site.channel, "celery", 4, "old")
    site.replaced = replaced_consumers.ReplacedConsumers(site.register)
    for tag in range(4):
        deliver(site, tag)
    site.replaced.add(site.consumer)
    return site


def deliver(site, tag):
    site.channel.receive("celery", Mock(delivery_tag=tag, delivery_info={"consumer_tag": "old"}))
    site.consumer.delivered.add(tag)


def registrations(site, after=0.0):
    site.now += after
    site.replaced.check()
    return site.register.call_count


def test_a_quiet_consumer_is_registered_at_once_and_again_after_an_ack(site):
    assert site.replaced.longest_wait(1) == 0
    assert registrations(site) == 1
    site.channel.ack([0])
    assert registrations(site) == 2
    assert site.replaced.longest_wait(1) == 1


def test_a_busy_consumer_is_registered_when_it_pauses(site):
    site.channel.ack([0])
    assert registrations(site) == 1
    for tag in (1, 2):
        site.channel.ack([tag])
        assert registrations(site, after=1.1 * INTERVAL) == 1
    assert registrations(site, after=1.1 * INTERVAL) == 2


def test_deliveries_that_are_on_their_way_get_time_to_arrive(site):
    site.consumer.received_at = site.now
    site.replaced.add(site.consumer)
    assert registrations(site) == 0
    assert registrations(site, after=1.1 * INTERVAL) == 1


def test_a_requeue_gets_time_to_be_applied(site):
    site.channel.requeue(0)
    assert registrations(site) == 0
    assert registrations(site, after=1.1 * INTERVAL) == 1


def test_a_message_that_arrives_anyway_gives_it_no_further_room(site):
    assert registrations(site) == 1
    deliver(site, 4)
    site.channel.ack([4])
    site.channel.amqp.basic_cancel.assert_called_once_with("old")
