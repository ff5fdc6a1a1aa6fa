"""A live worker keeps what it has accepted when Redis loses data, and repeats nothing."""

import logging
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.shim.known_tasks import known
from tests.waiting import PATIENCE, wait_for, wait_for_success

from celery import chord
from taskmq.codec import Payload
from taskmq.errors import TransportUnavailable
from taskmq.records import Failure
from taskmq.transport import Ack, Defer, LeaseStatus, Reservation, RetryLater, Settled
from taskmq.transports.redis.lists import recovery
from taskmq.transports.redis.lists.copies import Copies
from taskmq.transports.redis.server import Server
from taskmq.transports.redis.transport import RedisTransport

pytestmark = pytest.mark.integration

FAILURE = Failure(type="builtins.ValueError", message="not yet")
SOON = 0.001


@pytest.fixture(autouse=True)
def audit_every_time(monkeypatch):
    monkeypatch.setattr(recovery, "AUDIT_INTERVAL", 0.0)
    monkeypatch.setattr(recovery, "JOIN_AUDIT_INTERVAL", 0.0)


def snapshot(site):
    """Returns a function that puts the server back to its present state."""
    saved = {key: site.redis.dump(key) for key in site.redis.scan_iter()}

    def go_back():
        site.redis.flushdb()
        for key, value in saved.items():
            site.redis.restore(key, 0, value)

    return go_back


def evict(pattern):
    return lambda site: site.redis.delete("nothing", *site.redis.keys(f"{{taskmq}}:{pattern}"))


KEYS = [
    "jobs",
    "envelopes",
    "meta",
    "order",
    "queues",
    "delayed:*",
    "ready:*",
    "leased:*",
    "edges:*",
    "dependents:*",
    "*",
]
LOSSES = {"flush": lambda site: site.redis.flushdb(), **{key: evict(key) for key in KEYS}}


@pytest.fixture(params=LOSSES)
def lose(request, site):
    return lambda: LOSSES[request.param](site)


def step(app, name):
    return known(app, "mark", [name], task_id=name)


def take(site, app, name):
    (delivery,) = wait_for(lambda: site.reserve(app), f"a delivery of {name}")
    assert delivery.job_id == name
    return delivery


def finish(site, app, delivery):
    result = Payload("json", f'"{delivery.job_id}"'.encode())
    assert site.store(app).settle([Ack(delivery, result)]) == [Settled.DONE]


def test_a_running_task_keeps_its_lease_and_can_retry(site, lose):
    app = site.app()
    step(app, "a").delay()
    first = take(site, app, "a")
    lose()
    assert site.store(app).check([first]) == [LeaseStatus.HELD]
    lose()
    assert site.store(app).extend([first], 60) == [LeaseStatus.HELD]
    lose()
    assert site.store(app).settle([RetryLater(first, SOON, FAILURE)]) == [Settled.DONE]
    lose()
    again = take(site, app, "a")
    assert (again.attempt, again.envelope) == (2, first.envelope)
    finish(site, app, again)
    assert site.reserve(app) == []


@pytest.mark.parametrize(("method", "arguments"), [("check", ()), ("extend", (60,))])
def test_a_lease_checked_during_a_restore_is_kept(site, monkeypatch, method, arguments):
    app = site.app()
    step(app, "a").delay()
    first = take(site, app, "a")
    ask, pages = getattr(RedisTransport, method), recovery._pages
    has_asked, checks = threading.Event(), []

    def ask_and_tell(*args):
        statuses = ask(*args)
        has_asked.set()
        return statuses

    def check_before_writing(*args):
        checks.append(renewer.submit(getattr(site.store(app), method), [first], *arguments))
        assert has_asked.wait(PATIENCE)
        return pages(*args)

    monkeypatch.setattr(RedisTransport, method, ask_and_tell)
    monkeypatch.setattr(recovery, "_pages", check_before_writing)
    site.redis.flushdb()
    with ThreadPoolExecutor(1) as renewer:
        assert site.reserve(app) == []
    assert [each.result() for each in checks] == [[LeaseStatus.HELD]]


@pytest.mark.parametrize("is_reply_lost", [False, True])
@pytest.mark.parametrize(("method", "arguments"), [("check", ()), ("extend", (60,))])
def test_a_retry_whose_lease_is_checked_during_its_settlement_is_restored(
    site, monkeypatch, method, arguments, is_reply_lost
):
    app = site.app()
    step(app, "a").delay()
    first, store, send = take(site, app, "a"), site.store(app), Server.send
    retry = RetryLater(first, 0, FAILURE)

    def check_before_the_reply(*args):
        monkeypatch.setattr(Server, "send", send)
        reply = send(*args)
        assert getattr(store, method)([first], *arguments) == [LeaseStatus.LOST]
        if is_reply_lost:
            raise TransportUnavailable("no reply")
        return reply

    monkeypatch.setattr(Server, "send", check_before_the_reply)
    if is_reply_lost:
        with pytest.raises(TransportUnavailable):
            store.settle([retry])
    assert store.settle([retry]) == [Settled.REPEATED if is_reply_lost else Settled.DONE]
    site.redis.flushdb()
    assert [(each.job_id, each.attempt) for each in site.reserve(app)] == [("a", 2)]


def test_a_delayed_task_runs(site, lose):
    app = site.app()
    step(app, "a").delay()
    site.store(app).settle([Defer(take(site, app, "a"), SOON)])
    lose()
    assert take(site, app, "a").attempt == 1


def test_a_chain_goes_on_with_its_results(site, lose):
    app = site.app()
    (step(app, "a").set(link=step(app, "link")) | step(app, "b") | step(app, "c")).delay()
    first = take(site, app, "a")
    lose()
    finish(site, app, first)
    after = {each.job_id: each for each in site.reserve(app)}
    assert after.keys() == {"link", "b"}
    lose()
    finish(site, app, after["b"])
    assert take(site, app, "c").inputs == {"b": Payload("json", b'"b"')}


def test_workers_together_restore_a_chord(site, lose):
    one, other = site.app(), site.app()
    chord([step(one, "a"), step(one, "b")], step(one, "body"), app=one).delay()
    (first,), (second,) = site.reserve(one, 1), site.reserve(other, 1)
    finish(site, one, first)
    lose()
    finish(site, other, second)
    assert take(site, one, "body").inputs.keys() == {"a", "b"}


def test_an_older_snapshot_is_brought_up_to_date(site):
    app = site.app()
    (step(app, "a") | step(app, "b") | step(app, "c")).delay()
    first = take(site, app, "a")
    go_back = snapshot(site)
    finish(site, app, first)
    second = take(site, app, "b")
    step(app, "new").delay()
    site.store(app).settle([RetryLater(take(site, app, "new"), 600, FAILURE)])
    go_back()
    finish(site, app, second)
    take(site, app, "c")
    assert site.store(app).get(["new"])[0].attempt == 2


def test_a_task_that_another_worker_finished_is_not_restored(site, lose):
    one, other = site.app(), site.app(result_backend=None)
    step(one, "a").delay()
    site.store(one).settle([Defer(take(site, one, "a"), SOON)])
    site.store(other).settle([Ack(take(site, other, "a"))])
    assert site.reserve(one) == []
    lose()
    assert site.reserve(one) == []
    assert site.store(one).get(["a"]) == [None]


@pytest.mark.parametrize("first_to_notice", [0, 1])
def test_a_task_that_another_worker_has_just_finished_is_not_restored(site, first_to_notice):
    one, other = workers = [site.app(), site.app(result_backend=None)]
    for name in ("shows that there are other workers", "a"):
        step(one, name).delay()
        site.store(one).settle([Defer(take(site, one, name), 0.2)])
        site.store(other).settle([Ack(take(site, other, name))])
    site.redis.flushdb()
    site.reserve(workers.pop(first_to_notice), limit=0)
    site.reserve(workers.pop(), limit=0)
    assert site.store(one).get(["a"]) == [None]


def test_a_finished_task_does_not_come_back_with_an_older_snapshot(site):
    app = site.app()
    step(app, "a").delay()
    first = take(site, app, "a")
    go_back = snapshot(site)
    finish(site, app, first)
    go_back()
    assert site.reserve(app) == []
    assert site.store(app).get(["a"]) == [None]


def test_a_lease_that_another_worker_took_over_stays_lost(site):
    one, other = site.app(), site.app(result_backend=None)
    step(one, "a").delay()
    (first,) = site.reserve(one, lease=SOON)
    site.store(other).settle([Ack(take(site, other, "a"))])
    assert site.store(one).check([first]) == [LeaseStatus.LOST]
    assert site.store(one).settle([RetryLater(first, 0, FAILURE)]) == [Settled.LEASE_LOST]
    assert site.reserve(one) == []


def test_a_purged_task_stays_purged(site):
    app = site.app()
    step(app, "a").delay()
    site.store(app).settle([Defer(take(site, app, "a"), SOON)])
    assert site.store(app).purge("celery") == 1
    assert site.reserve(app) == []


def test_a_worker_without_copies_skips_a_partially_lost_job(site):
    one, other = site.app(), site.app()
    (step(one, "ready") | step(one, "waiting")).delay()
    native = site.native_app()
    step(native, "delayed").apply_async(link=step(native, "link"), countdown=SOON, expires=600)
    evict("jobs")(site)
    step(one, "new").delay()
    take(site, other, "new")
    assert site.store(other).purge("celery") == 0


def test_a_job_without_its_envelope_waits_for_the_worker_that_has_it(site):
    one, other = site.app(), site.app()
    step(one, "a").delay()
    site.store(one).settle([Defer(take(site, one, "a"), SOON)])
    evict("envelopes")(site)
    wait_for(lambda: not site.reserve(other) and site.store(other).get(["a"])[0].parked_reason)
    site.reserve(one)
    site.store(other).unpark(["mark"])
    assert b'"a"' in take(site, other, "a").envelope


def test_copies_beyond_the_bound_are_left_out_with_one_warning(site, monkeypatch, caplog):
    monkeypatch.setattr(recovery, "Copies", lambda: Copies(max_bytes=2500))
    app = site.app()
    for name in "abc":
        step(app, name).delay()
    with caplog.at_level(logging.WARNING, "taskmq.redis"):
        site.store(app).settle([Defer(each, 600) for each in site.reserve(app)])
    assert sum("kept only in Redis" in each for each in caplog.messages) == 1
    assert None not in site.store(app).get(list("abc"))
    site.redis.flushdb()
    site.reserve(app)
    assert [each is not None for each in site.store(app).get(list("abc"))] == [True, False, False]


def test_a_worker_that_stops_leaves_its_tasks_and_no_marker(site, lose):
    one, other = site.app(), site.app()
    step(one, "a").delay()
    site.store(one).settle([Defer(take(site, one, "a"), SOON)])
    lose()
    site.store(one).deregister("w")
    assert site.redis.hkeys("{taskmq}:jobs") == [b"a"]
    take(site, other, "a")


def test_a_live_worker_continues_after_a_flush(site):
    site.tasks("""
        @app.task(name="flush", bind=True)
        def flush(self):
            if not self.request.retries:
                self.backend.client.flushdb()
                raise self.retry(countdown=0.01)
            self.backend.client.flushdb()
            return "next"
    """)
    app = site.app()
    site.worker("-c", "2")
    result = (known(app, "flush") | known(app, "mark")).delay()
    assert site.notes(1) == ["next"]
    assert result.get(PATIENCE) == "next"


@pytest.mark.parametrize("is_late", [False, True], ids=["reply lost", "request delayed"])
def test_an_exchange_without_a_reply_keeps_no_task_leased(site, monkeypatch, is_late):
    app = site.app()
    for name in "abc":
        step(app, name).delay()
    assert site.reserve(app, limit=0) == []
    send, requests = Server.send, []

    def without_reply(*arguments):
        requests.append(arguments)
        if not is_late:
            send(*arguments)
        raise TransportUnavailable("timed out")

    with monkeypatch.context() as patch:
        patch.setattr(Server, "send", without_reply)
        for _ in range(2):
            with pytest.raises(TransportUnavailable):
                site.reserve(app, limit=2)
    (first,) = site.reserve(app, limit=1)
    for request in requests if is_late else ():
        send(*request)
    deliveries = [first, *site.reserve(app)]
    assert [(each.job_id, each.reclaims) for each in deliveries] == [("a", 0), ("b", 0), ("c", 0)]


def test_an_exchange_that_runs_after_its_timeout_leases_nothing(site, monkeypatch):
    """Its worker may have exited, and an at-most-once task would then never run."""
    app = site.app(broker_transport_options={"socket_timeout": 1})
    step(site.app(), "a").delay()
    # A busy server can exceed the timeout too.
    taken = wait_for_success(lambda: site.reserve(app, limit=0), TransportUnavailable, "a reply")
    assert taken == []
    send, requests = Server.send, []

    def held_up(*arguments):
        requests.append(arguments)
        raise TransportUnavailable("timed out")

    with monkeypatch.context() as patch:
        patch.setattr(Server, "send", held_up)
        with pytest.raises(TransportUnavailable):
            site.reserve(app)
    timed_out_at = time.time() + 1
    wait_for(lambda: time.time() > timed_out_at)
    send(*requests[0])
    assert len(site.queued()) == 1


def test_a_wrong_server_clock_estimate_costs_one_exchange(site):
    app = site.app()
    step(app, "a").delay()
    wire = site.store(app)
    assert site.reserve(app, limit=0) == []
    wire.store._clock_offset -= 3600  # as after a failover to a host whose clock is ahead
    answer = wire.exchange((), Reservation(queues={"celery": 1}, worker="w", lease=60, limit=1))
    assert not answer.deliveries
    assert answer.next_due_at <= time.time()
    assert [each.job_id for each in site.reserve(app)] == ["a"]
