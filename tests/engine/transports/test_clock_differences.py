"""Delays and expiry last as long as the caller said, however the hosts' clocks differ."""

import asyncio
import time
from contextlib import ExitStack
from datetime import datetime, timezone

import psycopg
import pytest
import redis
from tests.waiting import wait_for

from taskmq import App, Config, JobState, current_task
from taskmq.base.clock import SystemClock, real_time
from taskmq.errors import TransportUnavailable
from taskmq.streams import Streams
from taskmq.transport import Reservation
from taskmq.transport.server_clock import MAX_AGE, ServerClock
from taskmq.worker import Worker
from taskmq.workflow import chain

pytestmark = pytest.mark.integration

SKEW = 300.0
SLACK = 60
"""Seconds that a slow machine may take, and far less than `SKEW`."""
HOSTS = {
    "store ahead": (-SKEW, -SKEW),
    "store behind": (SKEW, SKEW),
    "producer ahead": (SKEW, 0.0),
    "worker ahead": (-SKEW, SKEW),
}
"""By how much the clocks of producer and worker are ahead of the store's."""


class Skewed(SystemClock):
    def __init__(self, skew):
        self.skew, self.elapsed = skew, 0.0

    def now(self):
        return real_time() + self.skew + self.elapsed

    def monotonic(self):
        return time.monotonic() + self.elapsed


def declare(app):
    app.task(name="plain")(lambda *_: "ran")
    app.task(name="debounced", unique="one", debounce=100, debounce_max_wait=120)(lambda: "ran")
    app.task(name="sleeps")(lambda: current_task().sleep("nap", 120))
    app.task(name="replaces")(lambda: current_task().replace(app.call("plain").options(eta=120)))
    return app


@pytest.fixture(params=["redis", "redis_without_lua", "postgres"])
def url(request):
    return request.getfixturevalue(f"{request.param}_url")


@pytest.fixture
def host():
    with ExitStack() as stack:
        yield lambda url, skew: stack.enter_context(
            declare(App(Config(transport=url, pool="solo"), clock=Skewed(skew)))
        )


@pytest.fixture(params=HOSTS)
def hosts(request, host, url):
    return [host(url, skew) for skew in HOSTS[request.param]]


def drain(app):
    return Worker(app).run_until_idle(60)


def seconds_until_due(app):
    """How long a worker of this app would sleep."""
    probe = Reservation(queues={"default": 1}, worker="probe", lease=30.0, limit=0)
    return app.transport.exchange((), probe).next_due_at - app._runtime.clock.now()


def about(seconds):
    return pytest.approx(seconds - SLACK / 2, abs=SLACK / 2 + 1)


def test_a_delay_is_as_long_for_the_store_the_worker_and_a_reader(hosts):
    producer, worker = hosts
    plain = producer.tasks["plain"]
    moment = datetime.fromtimestamp(producer._runtime.clock.now() + 120, timezone.utc)
    jobs = [
        plain.submit(eta=120),
        plain.submit(eta=moment),
        *plain.submit_many([(), ()], eta=120),
        asyncio.run(plain.asubmit(eta=120)),
        plain.submit(eta=9000),
        *(producer.tasks["debounced"].delay() for _ in range(2)),
    ]
    assert jobs[5].reschedule(120)
    drain(worker)
    assert seconds_until_due(worker) == about(100)
    for app in hosts:
        waits = [app.result(job.id).record.visible_at - app._runtime.clock.now() for job in jobs]
        assert waits == [about(120)] * 6 + [about(100)] * 2
        assert len(list(app.jobs(state="delayed"))) == 7


def test_a_job_runs_until_it_expires_and_not_after(hosts):
    producer, worker = hosts
    plain = producer.tasks["plain"]
    in_time, due, late = (
        plain.submit(**each) for each in ({"expires": 120}, {"eta": 0.01}, {"expires": 0.01})
    )
    wait_for(lambda: producer._runtime.clock.now() > late.record.expires_at + 0.1)
    drain(worker)
    assert (in_time.get(0), due.get(0), late.state) == ("ran", "ran", JobState.EXPIRED)


def test_a_job_that_a_job_adds_keeps_its_delay(hosts):
    producer, worker = hosts
    producer.tasks["replaces"].delay()
    chain(producer.call("plain"), producer.tasks["plain"].partial().options(eta=120)).submit()
    drain(worker)
    delayed = [job.record.visible_at for job in worker.jobs(task="plain", state="delayed")]
    assert [each - worker._runtime.clock.now() for each in delayed] == [about(120)] * 2


@pytest.mark.pairs("url", "hosts")
def test_a_sleep_ends_on_time_on_another_host(hosts):
    first, second = hosts
    job = first.tasks["sleeps"].delay()
    drain(first)
    assert second.transport.wake(job.id, {}, any_delay=True)
    drain(second)
    assert seconds_until_due(second) == about(120)


def test_a_submit_in_a_transaction_keeps_its_delay(host, postgres_url):
    app = host(postgres_url, -SKEW)
    with psycopg.connect(postgres_url) as connection:
        app.tasks["plain"].submit(eta=120, connection=connection)
    assert seconds_until_due(app) == about(120)


@pytest.mark.parametrize("skew", [SKEW, -SKEW])
def test_a_stream_entry_expires_by_its_age(host, redis_url, monkeypatch, skew):
    monkeypatch.setattr(SystemClock, "now", staticmethod(lambda: real_time() + skew))
    app, got = host(redis_url, skew), []
    Streams(app).subscribe("s", group="g", name="h", expires=120)(lambda value: got.append(value))
    with redis.Redis.from_url(redis_url) as client:
        client.xadd("s", {"payload": "1"}, id=f"{(real_time() - 200) * 1000:.0f}-0")
        client.xadd("s", {"payload": "2"})
    drain(app)
    assert got == [2]


def test_the_offset_is_measured_again_when_it_is_old_or_the_clock_was_set():
    own, reads = Skewed(0.0), []
    clock = ServerClock(own, lambda: reads.append(1) or real_time() + own.elapsed)
    assert (clock.offset(), clock.offset(), len(reads)) == (0.0, 0.0, 1)
    own.elapsed = MAX_AGE
    assert (clock.offset(), len(reads)) == (0.0, 2)
    own.skew = -SKEW
    assert (clock.offset(), len(reads)) == (about(SKEW), 3)


def test_a_failed_measurement_stops_a_submit_but_not_a_reply():
    attempts = []

    def read():
        attempts.append(1)
        raise TransportUnavailable("down")

    clock = ServerClock(Skewed(SKEW), read)
    assert (clock.best_offset(), clock.best_offset(), len(attempts)) == (0.0, 0.0, 1)
    with pytest.raises(TransportUnavailable):
        clock.offset()
