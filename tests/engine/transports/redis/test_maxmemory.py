"""Near ``maxmemory`` finished jobs go first, and nothing else ever does."""

import json
import math
from contextlib import ExitStack, closing

import pytest
import redis
from tests import services
from tests.engine.transports.redis.redis_tools import job, wanted

from taskmq.admin.finished_jobs import purge_finished
from taskmq.cli.main import main
from taskmq.codec import Payload
from taskmq.errors import StoreFull
from taskmq.jobs.envelope import Dependency
from taskmq.records import Failure, JobFilter
from taskmq.testing import FakeClock
from taskmq.transport import Ack, DeadLetter
from taskmq.transports.redis import from_url, retention
from taskmq.transports.redis.watch.job_index import WatchJobIndex

pytestmark = pytest.mark.integration

MB = 1 << 20
HOSTED = "user hosted on >secret ~* &* +@all -config -info -memory"


class Site:
    def __init__(self, server, lua, stack):
        self.clock, self.url, self._stack = FakeClock(), f"{server.url}?lua={lua}", stack
        self.client = stack.enter_context(redis.Redis(port=server.port))
        self.client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
        self.client.flushall()
        self.store = self.open(self.url)

    def open(self, url):
        return self._stack.enter_context(closing(from_url(url, clock=self.clock)))

    def finish(self, count, size=20_000, age=retention.MIN_AGE + 1, **fields):
        """Returns the ids. By default, no caller can still be waiting for the jobs."""
        jobs = [job(**fields) for _ in range(count)]
        self.store.enqueue(jobs)
        result = Payload("json", b"1" * size)
        while deliveries := self.store.reserve(wanted(50)):
            self.store.settle([Ack(each, result) for each in deliveries])
        self.clock.advance(age)
        return [each.envelope.id for each in jobs]

    def used(self):
        return self.client.info("memory")["used_memory"]

    def limit(self, share):
        """Make the memory in use this share of the limit."""
        # The server shrinks large input buffers at a time of its own, so they must not count.
        self.client.client_kill_filter(_type="normal", skipme=True)
        self.client.config_set("maxmemory", limit := int(self.used() / share))
        self.store = self.open(self.url)
        return limit

    def stored(self, ids):
        return [
            each is not None for start in range(len(ids)) for each in self.store.get([ids[start]])
        ]


@pytest.fixture(scope="module")
def server(require_server):
    require_server("redis-server")
    with services.Redis(users=["user default on nopass ~* &* +@all", HOSTED]) as started:
        yield started


@pytest.fixture(params=["on", "off"])
def site(request, server):
    with ExitStack() as stack:
        yield Site(server, request.param, stack)


def test_maintenance_deletes_the_oldest_finished_jobs_and_warns_once(site, caplog):
    old, new = site.finish(150), site.finish(150)
    limit = site.limit(0.9)
    assert 10 < site.store.maintain().purged < 150
    site.store.maintain()
    assert site.used() < 0.85 * limit
    assert not site.stored(old)[0]
    assert all(site.stored(new))
    assert [each.levelname for each in caplog.records if "maxmemory" in each.message] == ["WARNING"]


@pytest.mark.pairs("site", "login")
@pytest.mark.parametrize("login", ["", "hosted:secret@"])
def test_a_full_server_takes_new_jobs_and_loses_only_unneeded_ones(site, login):
    store = site.store
    (step,) = site.finish(1, workflow="w")
    failed, revoked = job("failing"), job("later")
    needed = [job("later", workflow="w", after=(Dependency(step, 0),)), failed, revoked]
    needed.append(job(after=(Dependency(failed.envelope.id),)))
    store.enqueue(needed)
    (delivery,) = store.reserve(wanted(queues={"failing": 1}))
    store.settle([DeadLetter(delivery, "error", Failure(type="ValueError"))])
    store.revoke([revoked.envelope.id])
    site.finish(1, key="k")
    store.acquire("dedup:d", "job", 3600)
    done = site.finish(3000, size=500)
    site.limit(1.01)
    store, accepted = site.open(site.url.replace("://", f"://{login}")), []

    def fill():
        while True:
            accepted.append(store.enqueue([job("new", headers={"x": "x" * 10_000})])[0].job_id)

    with pytest.raises(StoreFull, match="maxmemory"):
        fill()
    site.client.config_set("maxmemory", 0)
    assert len(accepted) > 100
    assert sum(each is not None for each in store.get(done)) < 300
    assert all(site.stored([step, *(each.envelope.id for each in needed), *accepted]))
    assert not store.enqueue([job(key="k")])[0].created
    assert not store.acquire("dedup:d", "other", 10)


def test_results_stay_when_the_application_fills_the_server(site):
    done = site.finish(10)
    site.client.setrange("application", 8 * MB, b"x")  # leaves no large input buffer
    site.limit(0.95)
    site.store.maintain()
    site.limit(1.3)
    with pytest.raises(StoreFull):
        site.store.enqueue([job()])
    assert all(site.stored(done))
    assert site.client.exists("application")


def share_with_cache(site, policy, size, share):
    keys = [f"cache:{number}" for number in range(200)]
    for key in keys:
        site.client.set(key, b"x" * size, ex=600)
    site.client.config_set("maxmemory-policy", policy)
    site.limit(share)
    return keys


@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
def test_old_results_go_before_a_cache_and_recent_ones_stay(site, policy):
    old, recent = site.finish(50), site.finish(150, age=0)
    share_with_cache(site, policy, 40_000, 0.93)
    assert site.store.storage_usage().fullness == "ok"
    site.store.maintain()
    assert not any(site.stored(old))
    assert all(site.stored(recent))


@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
def test_a_burst_of_results_evicts_nothing(site, policy):
    site.store.enqueue([job("later", id="waiting")])
    keys = share_with_cache(site, policy, 5000, 0.2)
    for _ in range(120):
        assert all(site.stored(site.finish(5, size=40_000, age=0)))
    assert site.client.exists(*keys) == len(keys)
    assert site.stored(["waiting"]) == [True]


def test_a_write_succeeds_if_the_trim_after_it_fails(site, monkeypatch):
    def fail(*_, **__):
        calls.append(1)
        raise StoreFull("no memory left")

    calls = []
    share_with_cache(site, "volatile-lru", 1, 0.3)
    monkeypatch.setattr(retention.Retention, "trim", fail)
    assert site.store.enqueue([job(headers={"x": "x" * 200_000})])[0].created
    assert calls


def test_status_says_when_other_keys_fill_the_server(site, capsys):
    site.finish(1)
    site.client.setrange("celery-task-meta-1", 2_000_000, b"x")  # leaves no large input buffer
    site.limit(1.02)
    assert main(["status", "--transport", site.url]) == 5
    assert "result_expires" in capsys.readouterr().out


def test_status_reports_a_full_server_and_purge_frees_it(site, capsys):
    site.finish(3000, size=500)
    site.limit(1.02)
    assert main(["status", "--transport", site.url, "--json"]) == 5
    storage = json.loads(capsys.readouterr().out)["storage"]
    assert (storage["fullness"], storage["finished_jobs"]) == ("full", 3000)
    assert main(["status", "--transport", site.url]) == 5
    assert "FULL  new jobs are refused" in capsys.readouterr().out
    hosted = site.open(site.url.replace("://", "://hosted:secret@"))
    assert hosted.storage_usage().fullness == "full"
    assert main(["purge", "--finished", "--yes", "--transport", site.url]) == 0
    assert site.store.find(JobFilter()) == []
    assert main(["status", "--transport", site.url]) == 0
    assert purge_finished(site.store, math.inf) == 0


def test_searches_find_the_jobs_that_a_full_server_has_kept(site):
    done = site.finish(3000, size=2000)
    site.limit(1.01)
    site.store.enqueue([job(queue="new")])
    site.client.config_set("maxmemory", 0)
    kept = {each.id for each in site.store.get(done) if each is not None}
    assert 0 < len(kept) < len(done)
    assert {each.id for each in site.store.find(JobFilter(queue="q", limit=3000))} == kept
    assert site.store.storage_usage().finished_jobs == len(kept)
    assert purge_finished(site.store, math.inf) == len(kept)


@pytest.mark.parametrize("site", ["off"], indirect=True)
def test_a_submit_succeeds_if_kept_jobs_cannot_be_listed_again(site, monkeypatch):
    refused = []

    def refuse(self, members):
        refused.extend(members)
        raise StoreFull("no memory left")

    monkeypatch.setattr(WatchJobIndex, "_list_again", refuse)
    done = site.finish(3000, size=2000)
    site.limit(1.01)
    assert site.store.enqueue([job()])[0].created
    assert refused
    assert site.stored(done[-1:]) == [True]


def test_finished_jobs_make_room_for_a_large_result(site):
    site.finish(1000)
    site.store.enqueue([job(id="large")])
    (delivery,) = site.store.reserve(wanted())
    site.limit(1.0)
    result = Payload("json", b"1" * 5 * MB)
    site.store.settle([Ack(delivery, result)])
    assert site.store.enqueue([job()])[0].created
    assert site.store.get(["large"])[0].result == result


def test_finished_jobs_make_room_for_a_batch_of_large_jobs(site):
    site.finish(1000)
    site.limit(1.0)
    batch = [job(headers={"x": "x" * 900_000}) for _ in range(7)]
    assert all(each.created for each in site.store.enqueue(batch))


def test_results_stay_when_a_write_can_never_fit(site):
    done = site.finish(100)
    site.limit(0.7)
    with pytest.raises(StoreFull):
        site.store.enqueue([job(key=str(n), headers={"x": "x" * 900_000}) for n in range(8)])
    assert all(site.stored(done))
