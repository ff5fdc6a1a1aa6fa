"""A claim without Lua takes few messages from a list that may have large ones."""

import pytest
import redis
from tests import services

from taskmq.transport import MAX_BATCH_BYTES
from taskmq.transports.redis.options import parse
from taskmq_celery.wire.redis.list_sizes import CAUTIOUS_COUNT, ListSizes
from taskmq_celery.wire.redis.pipelines import Pipelines

pytestmark = pytest.mark.integration


def allowed_after_small_messages(url, *more):
    with redis.Redis.from_url(url) as client:
        client.lpush("list", *["x" * 1000] * 500, *more)
    sizes, connection = ListSizes(), Pipelines(parse(url))
    length, empty = sizes.lengths(connection, ["list", "empty"])
    assert (sizes.claim_limit("list", length), empty) == (CAUTIOUS_COUNT, 0)
    sizes.record([("list", 1000)] * CAUTIOUS_COUNT, {"list": length, "empty": 0})
    sizes.lengths(connection, ["list", "empty"])
    allowed = min(length, sizes.claim_limit("list", length))
    connection.close()
    return allowed


def test_small_messages_are_taken_together(redis_url):
    assert allowed_after_small_messages(redis_url) == 500


def test_a_large_message_further_back_keeps_claims_small(redis_url):
    assert allowed_after_small_messages(redis_url, "x" * 2 * MAX_BATCH_BYTES) == CAUTIOUS_COUNT


def test_without_memory_usage_sizes_are_estimated_from_recent_messages(start_service):
    server = start_service(services.Redis, {"rename-command": "MEMORY HIDDEN"})
    assert allowed_after_small_messages(server.url) == 500
