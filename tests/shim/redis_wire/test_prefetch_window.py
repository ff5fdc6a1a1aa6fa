"""A worker leaves a backlog of rate-limited tasks or ETA tasks in its list."""

import time

import pytest
from tests.shim.known_tasks import known
from tests.waiting import wait_for

from celery import chord
from taskmq import ConfigError, Rate
from taskmq.errors import TransportUnavailable
from taskmq.jobs.envelope import VERSION, Envelope, seal
from taskmq.transport import Ack, Defer, Expire, Release, Reservation, Revoke
from taskmq_celery.wire.redis.prefetch_window import VERIFY_INTERVAL, PrefetchWindow

pytestmark = pytest.mark.integration

HOUR = 3600


class Consumer:
    """The store calls of a worker with one slot, on which ``limited`` runs once an hour."""

    def __init__(self, site, multiplier=2, **settings):
        self.app, self.now = site.app(**settings), time.time()
        self.store = site.store(self.app)
        self.rates = {"limited": Rate(1, per=HOUR).limit("limited")}
        self.store.intake.window = PrefetchWindow(
            self.app, self.store.store, lambda: 1, multiplier, lambda: self.now
        )
        self.held = {}

    def send(self, names, task="limited", **options):
        for name in names:
            self.app.send_task(task, [name], task_id=name, **options)

    def take(self, *settlements, limit=100):
        queues = {"celery": 1, "other": 1}
        wanted = Reservation(queues=queues, worker="w", lease=60, limit=limit, rates=self.rates)
        self.answer = self.store.exchange(settlements, wanted)
        self.held.update((each.job_id, each) for each in self.answer.deliveries)
        return "".join(each.job_id for each in self.answer.deliveries)

    def fill(self, limit=100):
        return "".join(iter(lambda: self.take(limit=limit), ""))


@pytest.mark.parametrize("limit", [1, 100])
@pytest.mark.parametrize("protocol", [1, 2])
def test_one_task_runs_and_the_prefetch_count_waits(site, limit, protocol):
    worker = Consumer(site, task_protocol=protocol)
    worker.send("abcdef")
    worker.fill(limit)
    assert (site.redis.llen("celery"), worker.answer.is_throttled) == (3, True)
    assert worker.take(Ack(next(iter(worker.held.values())))) == ""
    worker.now += HOUR + 1
    worker.fill(limit)
    assert site.redis.llen("celery") == 2


def test_a_running_task_counts_if_it_acks_late(site):
    worker = Consumer(site)
    worker.app.task(name="limited", acks_late=True, shared=False, lazy=False)(lambda name: None)
    worker.send("abcd")
    assert worker.fill() == "ab"


def test_a_worker_that_is_slower_than_its_rate_takes_no_more(site):
    worker = Consumer(site)
    worker.send("abcdef")
    assert worker.fill() == "abc"
    worker.now += 10 * HOUR
    assert (worker.take(), worker.take(Ack(worker.held["a"]))) == ("", "d")


def test_other_work_continues_in_full_batches(site):
    worker = Consumer(site)
    worker.send("abc")
    assert worker.fill() == "abc"
    worker.send("12345", "mark"), worker.send("d"), worker.send("6", "mark")
    worker.send("789", "mark", queue="other")
    jobs = [Envelope(v=VERSION, id=name, task="native", queue="celery") for name in "MNOPQRST"]
    worker.store.enqueue([seal(each, 1000) for each in jobs])
    assert "".join(sorted(worker.take())) == "12345789MNOPQRST"
    worker.rates = {}
    assert (worker.take(), worker.answer.is_throttled) == ("d6", False)


def test_the_steps_of_a_chord_keep_their_placeholders(site):
    worker = Consumer(site)
    header = [known(worker.app, "limited", [], task_id=name) for name in "abcdef"]
    chord(header, known(worker.app, "mark", []), app=worker.app).delay()
    assert worker.store.get(["f"])[0].workflow
    assert (worker.fill(), site.redis.llen("celery")) == ("abc", 3)
    worker.now += HOUR + 1
    assert worker.take(Ack(worker.held["a"]), Release(worker.held["c"])) == "cd"


def test_a_released_task_returns_although_the_window_is_full(site):
    worker = Consumer(site)
    worker.send("abcd")
    worker.fill()
    worker.store.settle([Release(worker.held["a"])])
    assert worker.fill() == "a"


def test_jobs_that_another_worker_reserves_are_replaced_at_the_rate(site):
    worker, other = Consumer(site), Consumer(site)
    worker.send("abcdefgh")
    worker.fill()
    worker.store.settle([Defer(each, 1e-6) for each in worker.held.values()])
    assert other.take(limit=3) == "abc"
    worker.now += 1
    assert (worker.take(), worker.take()) == ("", "")
    worker.now += HOUR
    assert worker.fill() == "d"


@pytest.mark.parametrize("ending", [Expire, Revoke])
def test_a_task_that_does_not_run_makes_room_at_once(site, ending):
    worker = Consumer(site)
    worker.send("abcde")
    worker.fill()
    assert worker.take(ending(worker.held["b"])) == "d"


def test_a_multiplier_of_zero_lifts_both_limits(site):
    worker = Consumer(site, 0, worker_eta_task_limit=1)
    worker.send("123", countdown=HOUR), worker.send("abcdef")
    assert worker.take() == "abcdef"


@pytest.mark.parametrize("protocol", [1, 2])
def test_eta_tasks_beyond_the_limit_wait_until_one_is_due(site, protocol):
    worker = Consumer(site, worker_eta_task_limit=3, task_protocol=protocol)
    worker.send("a", "mark", countdown=HOUR), worker.send("bcdef", "mark", countdown=3 * HOUR)
    assert (worker.take(), site.redis.llen("celery")) == ("", 3)
    assert worker.answer.next_due_at == worker.now + 1
    worker.now += 2 * HOUR
    assert (worker.take(), site.redis.llen("celery")) == ("", 2)


def test_deleted_tasks_stop_counting_once_they_can_be_looked_up(site, monkeypatch):
    worker = Consumer(site, worker_eta_task_limit=2)
    worker.send("ab", "mark", countdown=HOUR), worker.take()
    assert worker.store.purge("celery") == 2
    worker.send("cde", "mark", countdown=HOUR)

    def length_after_a_lookup():
        worker.now += VERIFY_INTERVAL
        worker.take(), worker.take()
        return site.redis.llen("celery")

    def failing(_):
        raise TransportUnavailable("timed out")

    with monkeypatch.context() as patch:
        patch.setattr(worker.store.store, "get", failing)
        assert length_after_a_lookup() == 3
    assert length_after_a_lookup() == 1


@pytest.mark.parametrize("value", [-1, "many"])
def test_an_invalid_eta_limit_is_refused(site, value):
    with pytest.raises(ConfigError, match="worker_eta_task_limit must be a number of tasks"):
        Consumer(site, worker_eta_task_limit=value)


def test_expired_and_revoked_tasks_use_no_turn(site):
    site.tasks("mark.rate_limit = '1/h'")
    app = site.app()
    for _ in range(8):
        app.send_task("mark", ["expired"], expires=0.001)
        app.send_task("mark", ["revoked"]).revoke()
    app.send_task("mark", ["wanted"])
    site.worker("-P", "solo", "-c", "1")
    assert site.notes(1) == ["wanted"]


def test_a_full_worker_lets_another_one_listen(site):
    site.tasks("app.conf.worker_eta_task_limit = 2")
    app = site.app()
    for name in "abc":
        site.worker("-P", "solo", "-n", name)
    for _ in range(10):
        app.send_task("mark", [1], countdown=HOUR)
    wait_for(lambda: site.redis.llen("celery") == 4)
    wait_for(lambda: not site.redis.keys("{taskmq}:watcher:*"))
    assert site.redis.hlen("unacked") == 6
