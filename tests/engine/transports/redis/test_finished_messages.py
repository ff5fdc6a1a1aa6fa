"""How long a finished message with steps is kept when its result is ignored."""

from contextlib import closing

import pytest
from msgspec.structs import replace

from taskmq.testing.clock import FakeClock
from taskmq.transport import Ack, checkpoints_of
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.options import parse

from .redis_tools import wanted
from .test_single_message_path import LISTS, message


@pytest.mark.parametrize(("result_ttl", "kept"), [(60, 60), (86400, 3600)])
def test_it_is_kept_for_an_hour_or_a_shorter_result_ttl(redis_url, redis_server, result_ttl, kept):
    clock, lists = FakeClock(), replace(LISTS, result_ttl=result_ttl)
    with closing(InboundStore(parse(redis_url), clock, lists)) as store:
        redis_server.cli("LPUSH", "q", message("a"))
        (delivery,) = store.exchange((), wanted()).deliveries
        assert checkpoints_of(store).wake("a", {"signal:1": b"value"})
        store.exchange([Ack(delivery)], None, [(delivery, True)])
        (finished,) = store.get(["a"])
        deleted_at = float(redis_server.cli("ZSCORE", "{taskmq}:finished", "a"))
        assert deleted_at - finished.finished_at == pytest.approx(kept)
