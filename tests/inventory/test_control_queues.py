"""The exchanges and queues of remote control and events, as RabbitMQ sees them."""

import re

import pytest
from tests.inventory.monitor import Monitor
from tests.waiting import wait_for

shows = pytest.mark.shows

SETTINGS = {
    "control_exchange": "orders",
    "control_queue_ttl": 111,
    "control_queue_expires": 112,
    "event_exchange": "news",
    "event_queue_prefix": "reader",
    "event_queue_ttl": 113,
    "event_queue_expires": 114,
    "event_serializer": "yaml",
    "accept_content": ["json", "yaml"],
}
RAW_EVENT = """
    from kombu import Exchange, Queue

    with app.connection_for_read() as connection:
        queue = Queue("raw", Exchange("news", "topic"), "#")(connection.default_channel)
        queue.declare()
        app.control.heartbeat()
        while not (message := queue.get(no_ack=True)):
            time.sleep(0.01)
    message.content_type
"""


def queues_of(rabbitmq, url):
    """The flags and the numeric arguments of each queue, by name."""
    vhost = url.rpartition("/")[2]
    text = rabbitmq.evaluate(
        'lists:flatten(io_lib:format("~0p", [rabbit_amqqueue:info_all('
        f'<<"{vhost}">>, [name, durable, exclusive, arguments])]))'
    ).replace("\\", "")
    return {
        re.search(r'queue,<<"(.*?)">>', row)[1]: {
            **{name: flag == "true" for name, flag in re.findall(r"{(\w+),(true|false)}", row)},
            **{name: int(ms) for name, ms in re.findall(r'"(x-[\w-]+)">>,\w+,(\d+)', row)},
        }
        for row in text.split("{name,")[1:]
    }


@shows(*(f"setting:{name}" for name in SETTINGS if name != "accept_content"))
@shows("setting:control_queue_durable", "setting:control_queue_exclusive")
@shows("setting:event_queue_durable", "setting:event_queue_exclusive")
@pytest.mark.parametrize("durable", [True, False], ids=["durable", "exclusive"])
def test_queues_are_declared_as_configured(deploy, rabbitmq_server, rabbitmq_url, durable):
    flags = {"durable": durable, "exclusive": not durable}
    settings = {
        f"{kind}_queue_{name}": on for kind in ("control", "event") for name, on in flags.items()
    }
    site = deploy(broker_url=rabbitmq_url, **SETTINGS, **settings)
    monitor = Monitor(site)
    site.worker("-P", "solo")
    wait_for(lambda: site.client("app.control.ping(['w@test'])"))
    monitor.wait_for("worker-online", hostname="w@test")

    queues = queues_of(rabbitmq_server, rabbitmq_url)
    assert queues["w@test.orders.pidbox"] == {**flags, "x-message-ttl": 111000, "x-expires": 112000}
    assert [queue for name, queue in queues.items() if name.startswith("reader.")] == [
        {**flags, "x-message-ttl": 113000, "x-expires": 114000}
    ]
    assert site.client(RAW_EVENT) == "application/x-yaml"
