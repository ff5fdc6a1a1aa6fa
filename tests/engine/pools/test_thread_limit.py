"""``thread_limit``: plain jobs wait in the store, and async jobs pass them."""

import threading
from contextlib import closing, contextmanager
from queue import SimpleQueue

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, ConfigError, QueueConfig, Rate, batch
from taskmq.pools import Setting, make_pool
from taskmq.testing import FakeClock
from taskmq.transport import Reservation
from taskmq.worker import Worker

pytestmark = pytest.mark.unit


class Site:
    def __init__(self, app, policy):
        self.other = app.task(name="other", **policy)(lambda: None)
        self.app, self.worker = app, Worker(app)
        self.started, self.gate, self.threads = SimpleQueue(), threading.Event(), set()

        @app.task(name="plain")
        def plain():
            self.threads.add(threading.get_ident())
            self.started.put(None)
            assert self.gate.wait(PATIENCE)

        @app.task(name="quick")
        async def quick():
            return "passed"

        self.plain, self.quick = plain, quick

    def fill(self, count, **options):
        """Occupy both threads, and return further jobs once an async job has passed them."""
        for _ in range(2):
            self.plain.delay()
            self.started.get(timeout=PATIENCE)
        jobs = [self.plain.submit(**options) for _ in range(count)]
        last = self.quick.delay()
        wait_for(lambda: last.state == "SUCCEEDED", "the async job")
        assert self.started.empty()
        return jobs


@contextmanager
def running(clock=None, policy=None, **settings):
    config = Config(transport="memory://", pool="asyncio", thread_limit=2, **settings)
    with closing(App(config, clock=clock)) as app:
        site = Site(app, policy or {})
        thread = threading.Thread(target=site.worker.run)
        thread.start()
        try:
            yield site
        finally:
            site.gate.set()
            site.worker.stop()
            thread.join(PATIENCE)


def finished(jobs):
    wait_for(lambda: all(job.record.finished_at for job in jobs), "the jobs")
    return {(job.state.value, job.record.deliveries) for job in jobs}


def test_an_async_job_passes_more_plain_jobs_than_there_are_slots():
    with running(concurrency=6) as site:
        jobs = site.fill(20)
        site.gate.set()
        assert finished(jobs) == {("SUCCEEDED", 1)}
    assert len(site.threads) == 2


def test_an_idle_worker_gets_the_jobs_that_have_no_thread():
    with running(concurrency=6) as site:
        jobs = site.fill(20)
        wanted = Reservation(queues={"default": 1}, worker="idle", lease=30.0, limit=20)
        taken = []
        wait_for(lambda: taken.extend(site.app.transport.reserve(wanted)) or len(taken) == 20)
        assert {(each.job_id, each.deliveries) for each in taken} == {(j.id, 1) for j in jobs}


def test_a_plain_job_starts_only_after_the_surplus_is_returned():
    config = Config(transport="memory://", pool="asyncio", concurrency=50, thread_limit=1)
    with closing(App(config)) as app:
        count = app.task(name="count")(lambda: app.transport.stats()[0].ready)
        first, *_ = count.submit_many([()] * 30)
        Worker(app).run_until_idle(PATIENCE)
        assert first.get(0) == 29


def test_the_jobs_of_a_failed_batch_wait_for_a_thread_and_run_alone():
    config = Config(transport="memory://", pool="asyncio", concurrency=8, thread_limit=1)
    with closing(App(config)) as app:
        sizes = []

        @app.task(name="picky")
        @batch(size=6, wait=PATIENCE)
        def picky(items):
            sizes.append(len(items))
            assert len(items) == 1

        picky.submit_many([(number,) for number in range(6)])
        Worker(app).run_until_idle(PATIENCE)
    assert sizes == [6, 1, 1, 1, 1, 1, 1]


@pytest.mark.parametrize("scope", ["fleet", "worker"])
@pytest.mark.parametrize("owner", ["task", "queue"])
def test_jobs_with_a_rate_do_not_pile_up_for_a_thread(owner, scope):
    clock, rate = FakeClock(), {"rate_limit": Rate(1, burst=2), "rate_scope": scope}
    queues = {"api": QueueConfig(**(rate if owner == "queue" else {}))}
    policy = {"queue": "api", **(rate if owner == "task" else {})}
    with running(clock, policy, concurrency=6, queues=queues, poll_interval=0.01) as site:
        site.fill(0)
        jobs = [site.other.delay() for _ in range(10)]

        def pass_time():
            clock.advance(1)
            last = site.quick.delay()
            wait_for(lambda: last.state == "SUCCEEDED", "the async job")

        for _ in range(12):  # enough for the rate to admit them all
            pass_time()
        last = site.plain.delay()
        pass_time()
        site.gate.set()
        finished([last])
        # The clock stands: the rate has at most two bursts to spend.
        assert sum(job.state == "SUCCEEDED" for job in jobs) <= 4
        wait_for(lambda: pass_time() or all(job.record.finished_at for job in jobs), "the jobs")
        assert finished(jobs) == {("SUCCEEDED", 1)}


def test_other_pools_honour_or_refuse_it():
    with closing(App(Config(transport="memory://", thread_limit=2))) as app:
        assert make_pool("threads", 8, Setting(app._runtime, app.config, "w")).slots == 2
        for kind in ("processes", "gevent", "plugin:other"):
            with pytest.raises(ConfigError, match="thread_limit=2 applies to"):
                make_pool(kind, 8, Setting(app._runtime, app.config, "w"))
    with pytest.raises(ConfigError, match="thread_limit"):
        Config(thread_limit=0)
    assert Config.from_env({"TASKMQ_THREAD_LIMIT": "3"}).thread_limit == 3
