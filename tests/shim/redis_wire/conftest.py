"""A Celery project on a Redis broker, and messages as other producers write them."""

import base64
import json
import textwrap
import uuid

import pytest
import redis
from tests import services

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq.transport import Reservation

TASKS = """
import os
from kombu import Exchange, Queue
from kombu.common import Broadcast

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@app.task(name="mark")
def mark(text):
    note(text)
    return text
"""


class Site:
    def __init__(self, program, url):
        self.program, self.url = program, url
        self.redis = redis.Redis.from_url(url)
        self._apps = []
        program.environment.update(CELERY_BROKER_URL=url, CELERY_RESULT_BACKEND=url)
        self.tasks("")

    def tasks(self, source):
        self.program.add_to_tasks(TASKS + textwrap.dedent(source))

    def app(self, **settings):
        """An app in this process, which knows no task."""
        app = Celery("client", set_as_current=False)
        app.conf.update({"broker_url": self.url, "result_backend": self.url, **settings})
        self._apps.append(app)
        return app

    def native_app(self, **settings):
        """An app that sends every task as a native job, to the same store."""
        return self.app(broker_url=f"{self.url}?namespace=taskmq", **settings)

    def store(self, app):
        return engine_for(app).transport

    def reserve(self, app, limit=100, queues=("celery",), lease=60):
        wanted = Reservation(queues=dict.fromkeys(queues, 1), worker="w", lease=lease, limit=limit)
        return self.store(app).reserve(wanted)

    def worker(self, *options, **environment):
        return self.program.ready_worker(*(options or ("-P", "solo")), **environment)

    def notes(self, count):
        return self.program.lines("notes", count)

    def payload(self, body, **headers):
        return {
            "body": base64.b64encode(json.dumps(body).encode()).decode(),
            "content-type": "application/json",
            "content-encoding": "utf-8",
            "headers": headers,
            "properties": {
                "body_encoding": "base64",
                "delivery_tag": str(uuid.uuid4()),
                "delivery_info": {"exchange": "", "routing_key": "celery"},
            },
        }

    def push(self, body, **headers):
        self.redis.lpush("celery", json.dumps(self.payload(body, **headers)))

    def queued(self, key="celery"):
        """The messages in a list, oldest first, with their bodies decoded."""
        found = [json.loads(each) for each in reversed(self.redis.lrange(key, 0, -1))]
        return [{**each, "body": json.loads(base64.b64decode(each["body"]))} for each in found]

    def close(self):
        self.program.close()
        for app in self._apps:
            app.close()
        self.redis.close()


@pytest.fixture
def server(start_service):
    """A Redis server that the test may pause or stop."""
    return start_service(services.Redis)


@pytest.fixture
def proxy(start_service, server):
    return start_service(services.Proxy, server)


@pytest.fixture
def site(program, redis_url, native_canvases):
    made = Site(program, redis_url)
    yield made
    made.close()
