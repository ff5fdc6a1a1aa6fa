"""The driver logs nothing for a wake-up. redis-py 5 would do so at INFO, later ones at DEBUG."""

import logging
from contextlib import closing

import pytest
import redis
from tests.waiting import PATIENCE

from taskmq.transports.redis import parse
from taskmq.transports.redis.connections import SUPPORTS_RESP3
from taskmq.transports.redis.lists.keys import Watch
from taskmq.transports.redis.lists.watcher import ListWatcher
from taskmq.transports.redis.server import Server

pytestmark = pytest.mark.integration


@pytest.mark.skipif(not SUPPORTS_RESP3, reason="redis-py 4 has no pushed messages")
def test_a_wakeup_is_not_logged(redis_url, caplog):
    caplog.set_level(logging.DEBUG, "push_response")
    with (
        closing(Server(parse(redis_url))) as server,
        closing(ListWatcher(server, Watch([], ["news"], PATIENCE))) as watcher,
        redis.Redis.from_url(redis_url) as client,
    ):
        client.publish("news", "")
        assert watcher.wait(PATIENCE)
    assert "Push response" not in caplog.text
