"""What the hash of taken messages has on the primary, and what the append-only file gets."""

import json
from contextlib import closing

import pytest
from redis import Redis
from tests import services

from taskmq.testing.clock import FakeClock
from taskmq.transport import Defer
from taskmq.transports.redis import scripts, server
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.options import parse

from .redis_tools import wanted
from .test_single_message_path import LISTS, message

NAMES = "general", "fast", "delayed"


@pytest.fixture
def redis_server(start_service):
    return start_service(services.Redis, {"appendonly": "yes"})


def shown(client):
    """By task id: whether its entry is a copy of the message."""
    entries = [json.loads(each)[0] for each in client.hvals("unacked")]
    return {each["headers"]["id"]: "body" in each for each in entries}


def take_all(store):
    for name in NAMES:
        store.command("LPUSH", "q", message(name))
        (delivery,) = store.reserve(wanted())
    store.settle([Defer(delivery, 600)])


def test_only_the_copy_of_a_waiting_message_is_written_to_disk(redis_server):
    with (
        Redis.from_url(redis_server.url) as client,
        closing(InboundStore(parse(redis_server.url), FakeClock(), LISTS)) as store,
    ):
        take_all(store)
        assert shown(client) == dict.fromkeys(NAMES, True)
        redis_server.restart()
        assert shown(client) == {"general": False, "fast": False, "delayed": True}
        assert all(store.get(NAMES))


def test_a_server_that_replicates_every_write_shows_the_copies(redis_server, monkeypatch):
    source = scripts.script("exchange").source.replace("redis.set_repl", "error")
    monkeypatch.setattr(server, "_script", lambda name, **_: scripts._hashed(name, source))
    with (
        Redis.from_url(redis_server.url) as client,
        closing(InboundStore(parse(redis_server.url), FakeClock(), LISTS)) as store,
    ):
        take_all(store)
        redis_server.restart()
        assert shown(client) == dict.fromkeys(NAMES, True)
