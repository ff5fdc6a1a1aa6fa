"""Redis at its limits: oversized batches, and eviction under memory pressure."""

from contextlib import closing
from dataclasses import replace

import pytest
import redis
from tests import services
from tests.engine.transports.redis.redis_tools import job, open_store, wanted

from taskmq import App, Config, current_task
from taskmq.errors import ConfigError, TransportError
from taskmq.jobs.envelope import Dependency
from taskmq.states import JobState
from taskmq.testing import FakeClock
from taskmq.transport import Ack
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.lists.keys import Lists
from taskmq.transports.redis.options import parse
from taskmq.worker import Worker

LISTS = Lists(
    prefix="",
    steps=[0],
    suffixes=[""],
    in_order=True,
    counts_steps=False,
    placeholder="",
    job_placeholder=[""] * 4,
    placeholder_tag="",
    unacked=None,
    result_ttl=60,
)


def fan_in(width):
    members = [job() for _ in range(width)]
    return [*members, job(after=tuple(Dependency(job=each.envelope.id) for each in members))]


def test_a_batch_over_the_limit_is_refused_whole(redis_url):
    with closing(open_store(f"{redis_url}?max_batch=9")) as store:
        for batch in ([job() for _ in range(10)], fan_in(5)):
            with pytest.raises(TransportError, match=r"limit is 9 .* raise max_batch"):
                store.enqueue(batch)
        assert store.stats() == []
        assert all(each.created for each in store.enqueue(fan_in(4)))


def test_a_task_that_adds_too_many_jobs_becomes_a_dead_letter(redis_url):
    with App(Config(transport=f"{redis_url}?max_batch=9")) as app:
        leaf = app.task(name="leaf")(lambda: None)

        @app.task(name="grow")
        def grow(count):
            return current_task().extend(*[leaf.call() for _ in range(count)])

        large, small = grow.delay(10), grow.delay(2)
        Worker(app).run_until_idle(60)
        assert (large.record.state, small.record.state) == (JobState.FAILED, JobState.SUCCEEDED)
        assert "max_batch" in large.record.failure.message


@pytest.mark.parametrize("value", ["0", "-1", "many", ""])
def test_a_bad_batch_limit_is_refused(value):
    with pytest.raises(ConfigError, match="max_batch must be"):
        parse(f"redis://localhost?max_batch={value}")


def test_a_volatile_policy_evicts_no_job(start_service):
    server = start_service(services.Redis, {"maxmemory": "4mb", "maxmemory-policy": "volatile-lru"})
    options = replace(parse(server.url), failure_ttl=60)
    with closing(InboundStore(options, FakeClock(), LISTS)) as store:
        batch = [*fan_in(3), job(key="k"), job(eta=4e9), job(expires_at=4e9, workflow="w")]
        store.enqueue(batch)
        done, _running = store.reserve(wanted(2))
        store.settle([Ack(done)])
        store.push_temporary("broadcast", "message", 60)
        with redis.Redis(port=server.port) as client:
            keys = [key for key in client.keys() if b":receipt:" not in key]  # noqa: SIM118
            assert {client.ttl(key) for key in keys} == {-1}
            for number in range(100):
                client.set(f"cache:{number}", b"x" * 100_000, ex=600)
            assert client.info("stats")["evicted_keys"] > 0
            assert client.exists(*keys) == len(keys)


def test_maintenance_deletes_an_abandoned_temporary_list(redis_url):
    clock = FakeClock()
    with closing(InboundStore(parse(redis_url), clock, LISTS)) as store:
        store.push_temporary("broadcast", "message", 60)
        clock.advance(59)
        store.maintain()
        assert store.command("LLEN", "broadcast") == 1
        clock.advance(2)
        store.maintain()
        assert store.command("EXISTS", "broadcast", "{taskmq}:list_ends") == 0
