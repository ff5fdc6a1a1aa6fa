"""Read a broker as an autoscaler or a monitor does: with the server's own client."""

import base64
import json
from typing import NamedTuple

import kombu
import redis

QUEUES = ("celery", "other", "routed")
EVENTS = "celeryev"


class Entry(NamedTuple):
    """A waiting message. ``queue`` includes a Redis list's priority suffix."""

    queue: str
    headers: dict
    properties: dict
    body: bytes


def dump(url):
    """Each key of a Redis database with its serialized value. The server must not compress them."""
    with redis.Redis.from_url(url) as client:
        keys = list(client.scan_iter(count=1000))
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.dump(key)
        return {key: value for key, value in zip(keys, pipeline.execute(), strict=True) if value}


def _unbatched(body):
    events = json.loads(body)
    return events if isinstance(events, list) else [events]


class RedisBroker:
    def __init__(self, url):
        self._client = redis.Redis.from_url(url)
        self._events = self._client.pubsub()
        self._events.psubscribe(f"*{EVENTS}*")
        self._events.get_message(timeout=None)  # the confirmation

    def entries(self):
        found = []
        for key in sorted(self._client.scan_iter(count=1000, _type="list")):
            name = key.decode().replace("\x06\x16", ":")
            if name.partition(":")[0] in QUEUES:
                found += [self._entry(name, raw) for raw in self._client.lrange(key, 0, -1)]
        return found

    @staticmethod
    def _entry(queue, raw):
        try:
            message = json.loads(raw)
            properties = dict(message["properties"])
            properties["content_type"] = message["content-type"]
            properties["content_encoding"] = message["content-encoding"]
            return Entry(queue, message["headers"], properties, base64.b64decode(message["body"]))
        except (ValueError, KeyError, TypeError):
            return Entry(queue, {}, {}, raw)

    def new_events(self):
        events = []
        while message := self._events.get_message():
            events += _unbatched(base64.b64decode(json.loads(message["data"])["body"]))
        return events

    def close(self):
        self._events.close()
        self._client.close()


class RabbitBroker:
    def __init__(self, url):
        self._connection = kombu.Connection(url, transport_options={"confirm_publish": True})
        self._channel = self._connection.channel()
        self._channel.exchange_declare(EVENTS, "topic", durable=True, auto_delete=False)
        self._channel.queue_declare("monitor", exclusive=True)
        self._channel.queue_bind("monitor", EVENTS, "#")

    def entries(self):
        """Messages are taken and published again, because a requeue would mark them redelivered."""
        found = []
        for queue in QUEUES:
            for message in self._take(queue):
                route = {key: message.delivery_info[key] for key in ("exchange", "routing_key")}
                self._channel.basic_publish(message, **route)
                properties = {**message.properties, "delivery_info": route}
                headers = properties.pop("application_headers", {})
                body = message.body.encode() if isinstance(message.body, str) else message.body
                found.append(Entry(queue, headers, properties, bytes(body)))
        return found

    def _take(self, queue):
        return list(iter(lambda: self._channel.basic_get(queue, no_ack=True), None))

    def new_events(self):
        return [event for message in self._take("monitor") for event in _unbatched(message.body)]

    def close(self):
        self._connection.release()
