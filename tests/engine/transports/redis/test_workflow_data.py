"""A large result is stored once, and large workflows are kept and replayed in short steps."""

import pytest
import redis
from msgspec import json
from tests.engine.transports.redis.redis_tools import job, wanted

from taskmq.codec import Payload
from taskmq.jobs.envelope import Dependency
from taskmq.records import Failure, JobFilter, WorkerRecord
from taskmq.states import JobState
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter, Delegate
from taskmq.transports.redis import RedisTransport, from_url, pruning
from taskmq.transports.redis.shared_results import SHARED_CODEC

pytestmark = pytest.mark.integration

LARGE = Payload("json", b'"%b"' % (b"x" * 10_000))
ERROR = Failure(type="OSError", message="no")
DAY = 86_400


class Site:
    def __init__(self, url, lua):
        self.clock = FakeClock()
        self.store = from_url(f"{url}?namespace=n&lua={lua}", clock=self.clock)
        self.client = redis.Redis.from_url(url)
        self.lua = lua == "on"

    def key(self, name):
        return f"{{n}}:{name}" if self.lua else f"{{n}}:tx:{name}"

    def add(self, *names, after=(), **fields):
        needs = tuple(Dependency(each) for each in after)
        self.store.enqueue([job(id=name, after=needs, **fields) for name in names])

    def run(self, settlement=Ack, limit=100):
        deliveries = self.store.reserve(wanted(limit))
        self.store.settle([settlement(each) for each in deliveries])
        return deliveries

    def fan_out(self, **fields):
        self.add("root", **fields)
        self.add("a", "b", "c", after=["root"])
        self.run(lambda each: Ack(each, LARGE))

    def shared(self):
        return self.client.hlen(self.key("shared"))

    def states(self):
        return {each.id: each.state for each in self.store.find(JobFilter(limit=100_000))}


@pytest.fixture(params=["on", "off"], ids=["lua", "without_lua"])
def site(request, redis_url):
    made = Site(redis_url, request.param)
    yield made
    made.store.close()
    made.client.close()


def fail(delivery):
    return DeadLetter(delivery, "error", ERROR)


@pytest.mark.parametrize("fields", [{}, {"result_ttl": 0.0}, {"store_result": False}])
def test_a_result_is_stored_once_until_its_last_reader_ends(site, fields):
    site.fan_out(**fields)
    site.store.forget(["root"])
    assert site.shared() == 1
    sizes = [site.client.memory_usage(key, samples=0) for key in site.client.keys("*")]
    assert sum(size > len(LARGE.data) for size in sizes) == 1
    assert sum(sizes) < 2 * len(LARGE.data)

    (a,), (b,), (c,) = site.run(limit=1), site.run(fail, limit=1), site.run(fail, limit=1)
    site.store.bury(["b"])
    site.store.replay(["c"], {})
    (again,) = site.run()

    assert [each.inputs for each in (a, b, c, again)] == [{"root": LARGE}] * 4
    assert site.client.keys("*shared*") + site.client.keys("*readers*") == []


def test_a_shared_result_is_forwarded_and_a_delegating_reader_releases_it(site):
    site.fan_out()
    site.add("target", queue="other")
    site.run(lambda each: Delegate(each, [], "target"))
    assert site.shared() == 0

    (target,) = site.store.reserve(wanted(queues={"other": 1}))
    site.store.settle([Ack(target, LARGE)])

    assert [each.result for each in site.store.get(["a", "b", "c"])] == [LARGE] * 3
    assert site.shared() == 0


@pytest.mark.parametrize(("is_older", "shared"), [(True, 0), (False, 1)])
def test_results_are_copied_while_an_older_worker_is_registered(site, is_older, shared):
    now = site.clock.now()
    times = {"started_at": now, "heartbeat_at": now, "heartbeat_interval": 1.0}
    worker = WorkerRecord(id="w", queues=("q",), pool="threads", concurrency=1, **times)
    site.store.register(worker)
    if is_older:
        site.client.hset(site.key("workers"), "w", b"[]\n" * site.lua + json.encode(worker))

    site.fan_out()

    assert site.shared() == shared
    assert [each.inputs for each in site.run()] == [{"root": LARGE}] * 3


def test_a_result_that_the_server_has_lost_is_not_delivered_as_none(site):
    site.fan_out()
    site.client.delete(site.key("shared"))
    assert [each.inputs["root"].codec for each in site.run()] == [SHARED_CODEC] * 3


def test_maintenance_frees_a_result_whose_readers_left_without_a_release(site):
    site.fan_out()
    (readers,) = site.client.keys("*readers*")
    site.client.sadd(readers, "deleted-by-an-older-worker")
    site.clock.advance(3600)
    site.store.maintain()
    assert [each.inputs for each in site.run()] == [{"root": LARGE}] * 3

    site.clock.advance(3600)
    site.store.maintain()

    assert site.client.keys("*shared*") + site.client.keys("*readers*") == []


def test_a_workflow_of_several_pages_is_kept_and_deleted_whole(site, monkeypatch):
    monkeypatch.setattr(pruning, "PAGE", 10)
    site.add(*(f"part-{number}" for number in range(45)), workflow="w")
    (dead,) = site.run(fail, limit=1)
    site.run()
    for _ in range(2):
        site.clock.advance(2 * DAY)
        assert site.store.maintain().purged == 0

    site.store.bury([dead.job_id])
    site.clock.advance(DAY)

    assert site.store.maintain(limit=5).purged == 44
    assert site.states() == {}


def test_a_job_that_moves_while_its_workflow_is_read_keeps_the_workflow(site, monkeypatch):
    site.add(*(f"part-{number}" for number in range(25)), workflow="w")
    site.run()
    site.clock.advance(2 * DAY)
    read = pruning.Survey._newest

    def add_a_job_meanwhile(survey, workflows, start, count):
        if start:
            site.add("late", workflow="w")
        return read(survey, workflows, start, count)

    monkeypatch.setattr(pruning.Survey, "_newest", add_a_job_meanwhile)
    assert site.store.maintain().purged == 0


@pytest.mark.parametrize("fields", [{"result_ttl": 0.0}, {"store_result": False}])
def test_a_wide_replay_finishes_although_its_caller_dies(redis_url, monkeypatch, fields):
    site, names = Site(redis_url, "on"), [f"part-{number}" for number in range(4100)]
    result = Payload("json", b"1")
    site.add("root", **fields)
    site.add(*names, after=["root"])
    site.add("last", after=names[-1:])
    site.run(fail)
    with monkeypatch.context() as patch:
        patch.setattr(RedisTransport, "_finish_batch", lambda self, name: None)
        site.store.replay(["root"], {})
        assert site.states()["last"] is JobState.SKIPPED
        site.run(lambda each: Ack(each, result))

    site.store.maintain()
    site.clock.advance(60)
    site.store.maintain()

    assert site.states()["last"] is JobState.WAITING
    inputs = [each.inputs for each in site.store.reserve(wanted(5000))]
    assert inputs == [{"root": result}] * len(names)
    site.store.close()
    site.client.close()
