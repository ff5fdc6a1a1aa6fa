"""``rpc://`` replies that were sent without a confirm are sent again after a connection error."""

from urllib.parse import urlsplit

from tests import services

from celery import Celery
from celery.backends import reply_sender as module
from celery.backends.reply_sender import close_reply_sender, reply_sender


def reply(producer):
    producer.publish({}, routing_key="nobody")


def test_replies_since_the_last_check_are_handed_back(
    rabbitmq_server, rabbitmq_url, start_service, monkeypatch
):
    monkeypatch.setattr(module, "CHECK_INTERVAL", 3600)
    proxy = start_service(services.Proxy, rabbitmq_server)
    url = urlsplit(proxy.url)._replace(path=urlsplit(rabbitmq_url).path).geturl()

    def fails(producer):
        proxy.reset()
        producer.channel.basic_qos(0, 0, False)

    with Celery(broker=url, set_as_current=False) as app:
        sender = reply_sender(app)
        assert [sender.send(reply) for _ in range(3)] == [[], [], []]
        assert sender.send(fails) == [reply, reply, fails]
        proxy.heal()
        assert sender.send(reply) == []
        close_reply_sender(app)


def test_confirm_publish_applies_to_replies():
    with Celery(broker="amqp://127.0.0.1:1", set_as_current=False) as app:
        app.conf.broker_transport_options = {"confirm_publish": True}
        assert reply_sender(app) is None
