"""A stopping worker returns its delayed tasks to the lists, and shows those that must stay."""

import json
import os
import time

import pytest
from msgspec.structs import replace
from tests import services
from tests.shim.known_tasks import known
from tests.waiting import wait_for

from celery import chain, chord
from taskmq.admin.process_liveness import mark_of_this_process
from taskmq.admin.steps import run_now
from taskmq.codec import Payload
from taskmq.errors import TransportUnavailable
from taskmq.jobs.deliveries import INDEFINITELY
from taskmq.records import Failure, WorkerRecord
from taskmq.transport import Ack, Defer, Nack, Release, Reservation, RetryLater
from taskmq.transports.redis import transport as redis_transport
from taskmq.transports.redis.lists import requeue
from taskmq.transports.redis.server import Server
from taskmq_celery.wire.messages import parse_payload, timestamp
from taskmq_celery.wire.placeholder import PLACEHOLDER_TAG
from taskmq_celery.wire.redis import cancelled_queues, delayed_tasks
from taskmq_celery.wire.send_time import stamp

pytestmark = pytest.mark.integration

FAILURE = Failure(type="builtins.ValueError", message="not yet")
HOUR = 3600


class Consumer:
    """The store calls of one worker, made by the test."""

    def __init__(self, site, name="w", *, is_local=True, heartbeat_age=0, **settings):
        self.name, self.app = name, site.app(**settings)
        self.store = site.store(self.app)
        self.store.listen(["celery"]).close()
        self.store.register(
            WorkerRecord(
                id=name,
                queues=("celery",),
                pool="solo",
                concurrency=1,
                started_at=time.time() - heartbeat_age,
                heartbeat_at=time.time() - heartbeat_age,
                heartbeat_interval=10,
                pid=os.getpid(),
                process=mark_of_this_process() if is_local else None,
            )
        )

    def send(self, name, **options):
        return self.app.send_task("mark", [name], task_id=name, **options)

    def step(self, name, **options):
        return known(self.app, "mark", [name], task_id=name, **options)

    def cancel(self):
        self.store.cancelled.update(["celery"], ["other"])
        (record,) = [each for each in self.store.workers() if each.id == self.name]
        self.store.register(replace(record, queues=("other",)))

    def take(self, limit=100, queue="celery"):
        wanted = Reservation(queues={queue: 1}, worker=self.name, lease=60, limit=limit)
        return self.store.reserve(wanted)

    def retry(self, delay=HOUR):
        (delivery,) = wait_for(lambda: self.take(1))
        self.store.settle([RetryLater(delivery, delay, FAILURE)])

    def stop(self):
        self.store.deregister(self.name)


def ids(deliveries):
    return [each.job_id for each in deliveries]


def listed(site, key="celery"):
    """The ids of a list's tasks in the order in which they will be taken; ``*``: a placeholder."""
    return [
        "*" if each["properties"]["delivery_tag"] == PLACEHOLDER_TAG else each["headers"]["id"]
        for each in site.queued(key)
    ]


def test_eta_tasks_return_unchanged_ahead_of_the_backlog(site):
    worker = Consumer(site)
    worker.send("later", countdown=2 * HOUR, expires=3 * HOUR, compression="zlib")
    worker.send("sooner", countdown=HOUR)
    sent = site.redis.lrange("celery", 0, -1)
    assert worker.take() == []
    worker.send("backlog")
    worker.stop()
    assert site.redis.lrange("celery", 1, -1) == sent[::-1]
    assert worker.store.get(["later", "sooner"]) == [None, None]


def test_a_retry_returns_with_its_count_due_time_priority_and_expiry(site):
    worker = Consumer(site)
    errback = worker.app.signature("alarm")
    worker.send("a", priority=6, retries=2, expires=2 * HOUR, link_error=errback)
    (sent,) = site.queued("celery\x06\x166")
    worker.retry(0)
    worker.retry()
    due = worker.store.get(["a"])[0].visible_at
    worker.stop()
    (message,) = site.queued("celery\x06\x166")
    assert timestamp(message["headers"]["eta"]) == pytest.approx(due, abs=1e-3)
    changed = {"retries": 4, "eta": message["headers"]["eta"]}
    assert message == {**sent, "headers": {**sent["headers"], **changed}}


@pytest.mark.parametrize("compression", [None, "zlib"])
def test_a_retry_in_protocol_1_has_the_count_in_its_body(site, compression):
    worker = Consumer(site, task_protocol=1, task_compression=compression)
    worker.send("a")
    worker.retry()
    worker.stop()
    body = json.loads(parse_payload(site.redis.lindex("celery", 0)).body)
    assert (body["id"], body["retries"]) == ("a", 1)
    assert timestamp(body["eta"]) > time.time() + HOUR / 2


def test_a_due_retry_stays_behind_the_messages_that_came_before_it(site):
    worker = Consumer(site)
    for name in "abc":
        worker.send(name)
    worker.retry(0)
    worker.stop()
    assert listed(site) == ["b", "c", "a"]
    assert not site.redis.exists("{taskmq}:taken", "{taskmq}:behind:celery")


def test_due_retries_return_in_their_order(site):
    worker = Consumer(site)
    for name in "abcd":
        worker.send(name)
    worker.store.settle([RetryLater(each, 0, FAILURE) for each in worker.take(3)])
    worker.stop()
    assert listed(site) == list("dabc")


@pytest.mark.parametrize("size", [2, 500])
def test_rate_limited_tasks_return_in_the_order_in_which_they_were_sent(site, monkeypatch, size):
    monkeypatch.setattr(requeue, "SLICE", size)
    monkeypatch.setattr(requeue, "PAGES_AT_ONCE", 1)
    worker = Consumer(site)
    for name in "ebfadcg":
        worker.send(name)
    delays = [2 * HOUR, HOUR, HOUR, 1e-6, 3 * HOUR, HOUR]
    worker.store.settle(list(map(Defer, worker.take(6), delays)))
    worker.take(0)  # one of them becomes ready
    worker.stop()
    assert listed(site) == list("ebfadcg")


def test_revocations_hold_before_and_after_the_return(site):
    worker = Consumer(site)
    for name in ("before", "after"):
        worker.send(name, countdown=HOUR)
    worker.take()
    worker.store.revoke(["before"])
    worker.stop()
    assert listed(site) == ["after"]
    worker.store.revoke(["after"])
    (delivery,) = worker.take()
    assert b'"taskmq_revoked":true' in delivery.envelope


def test_a_live_worker_keeps_its_tasks_and_the_last_one_leaves_all(site):
    first, last = Consumer(site, "first"), Consumer(site, "last")
    killed = Consumer(site, "killed", is_local=False, heartbeat_age=HOUR)
    for worker in (first, last, killed):
        worker.send(worker.name, countdown=HOUR)
        worker.take()
    first.stop()
    assert listed(site) == ["first", "killed"]
    last.stop()
    assert sorted(listed(site)) == ["first", "killed", "last"]


def test_one_placeholder_stands_for_the_tasks_of_a_worker_that_may_be_dead(site):
    worker, remote = Consumer(site), Consumer(site, "remote", is_local=False)
    for name in "ab":
        remote.send(name, countdown=HOUR)
    remote.take()
    worker.stop()
    assert listed(site) == ["*"]
    assert (remote.take(), listed(site)) == ([], [])


def test_a_task_that_is_delivered_during_the_return_is_not_listed_too(site, monkeypatch):
    worker, other = Consumer(site), Consumer(site, "other")
    worker.send("a")
    worker.retry(0)
    replace, taken = requeue._replace, []

    def after_delivery(*arguments):
        taken.extend(other.take())
        return replace(*arguments)

    monkeypatch.setattr(requeue, "_replace", after_delivery)
    worker.stop()
    assert ([each.job_id for each in taken], listed(site)) == (["a"], [])


def test_slices_keep_the_order_and_pass_over_jobs_that_stay(site):
    worker, other = Consumer(site), Consumer(site, "other")
    for consumer, numbers in ((worker, range(0, 1200, 2)), (other, range(1, 1200, 2))):
        for number in numbers:
            eta = f"2100-01-01T00:{number // 60:02}:{number % 60:02}"
            site.push([[], {}, {}], task="mark", id=str(number), eta=eta)
        consumer.take()
    worker.stop()
    assert listed(site) == [str(number) for number in range(0, 1200, 2)]


def test_tasks_beyond_the_time_limit_stay_behind_a_placeholder(site, monkeypatch, caplog):
    monkeypatch.setattr(delayed_tasks, "SHUTDOWN_BUDGET", 0.0)
    monkeypatch.setattr(requeue, "MAX_BATCH_BYTES", 1)
    worker = Consumer(site)
    for name in "ab":
        worker.send(name, countdown=HOUR)
    worker.take()
    worker.stop()
    assert listed(site) == ["*", "b"]
    assert worker.store.get(["a"]) != [None]
    assert "The others stay in Redis" in caplog.text


@pytest.mark.parametrize("is_executed", [False, True])
def test_an_outage_leaves_each_task_in_one_place(site, monkeypatch, caplog, is_executed):
    worker, send = Consumer(site), Server.send
    worker.send("a", countdown=HOUR)
    worker.take()

    def failing(server, command, *arguments):
        if command != "return_messages" or is_executed:
            reply = send(server, command, *arguments)
        if command == "return_messages":
            raise TransportUnavailable("timed out")
        return reply

    monkeypatch.setattr(Server, "send", failing)
    worker.stop()
    assert (listed(site) == ["a"], worker.store.get(["a"]) == [None]) == (is_executed,) * 2
    assert "Cannot return delayed tasks" in caplog.text


def test_a_task_stays_in_the_store_if_its_list_refuses_it(site):
    worker = Consumer(site)
    worker.send("a", countdown=HOUR)
    worker.take()
    site.redis.set("celery", "not a list")
    worker.stop()
    assert worker.store.get(["a"]) != [None]


def test_tasks_return_to_a_prefixed_list_on_a_full_server(site, start_service):
    server = start_service(services.Redis, users=["user shop on >word ~shop:* &shop:* +@all"])
    login = {"broker_user": "shop", "broker_password": "word"}
    options = {"global_keyprefix": "shop:"}
    worker = Consumer(site, broker_url=server.url, broker_transport_options=options, **login)
    worker.send("a", countdown=HOUR)
    worker.take()
    server.cli("CONFIG", "SET", "maxmemory", 1)
    worker.stop()
    assert server.cli("LLEN", "shop:celery") == "1"


STAYING = {
    "lost delivery": (lambda delivery: Nack(delivery, HOUR), ["*"]),
    "unknown task": (lambda delivery: Defer(delivery, 60, "unknown_task", HOUR), []),
    "sleep": (lambda delivery: Defer(delivery, HOUR, suspends=True), ["*"]),
    "endless wait": (lambda delivery: Defer(delivery, INDEFINITELY, suspends=True), []),
}


@pytest.mark.parametrize("case", STAYING)
def test_a_job_whose_state_fits_in_no_message_stays(site, case):
    settlement, entries = STAYING[case]
    worker = Consumer(site)
    worker.send("a")
    (delivery,) = worker.take()
    if getattr(settlement(delivery), "suspends", False):
        worker.store.checkpoint(delivery, {"step": b"1"})
    worker.store.settle([settlement(delivery)])
    worker.stop()
    assert listed(site) == entries
    assert worker.store.get(["a"]) != [None]


def test_no_placeholder_is_pushed_beside_celery_workers(site):
    worker = Consumer(site, taskmq_wire="celery")
    worker.send("a")
    worker.store.settle([Nack(worker.take()[0], HOUR)])
    worker.stop()
    assert listed(site) == []


@pytest.mark.parametrize("starts_first", [False, True])
def test_the_retry_of_a_workflow_step_survives_a_deploy_and_a_flush(site, starts_first):
    old = Consumer(site, "old")
    chain(old.step("a"), old.step("b"), old.step("c")).delay()
    old.store.settle([Ack(old.take()[0], Payload("json", b"1"))])
    old.retry()
    new = Consumer(site, "new") if starts_first else None
    old.stop()
    assert listed(site) == ([] if starts_first else ["*"])
    new = new or Consumer(site, "new")
    assert (new.take(), listed(site)) == ([], [])
    site.redis.flushdb()
    new.take()
    new.store.wake("b", {}, any_delay=True)
    (retry,) = new.take()
    assert (retry.job_id, retry.attempt, retry.inputs) == ("b", 2, {"a": Payload("json", b"1")})
    new.store.settle([Ack(retry, Payload("json", b"2"))])
    assert [each.job_id for each in new.take()] == ["c"]


def test_a_worker_that_cannot_adopt_jobs_still_consumes(site, monkeypatch):
    old, new, send = Consumer(site, "old"), Consumer(site, "new"), Server.send
    (old.step("a") | old.step("b")).delay()
    old.retry()
    old.stop()

    def failing(server, command, *arguments):
        if command == "adopt":
            raise TransportUnavailable("timed out")
        return send(server, command, *arguments)

    monkeypatch.setattr(Server, "send", failing)
    new.send("next")
    assert [each.job_id for each in new.take()] == ["next"]


DELAYED_CANVASES = {
    "chain": (lambda s: (s("a") | s("b")).apply_async(countdown=HOUR), ["a"]),
    "later step": (lambda s: (s("a") | s("b", countdown=HOUR)).delay(), ["a"]),
    "link": (lambda s: s("a").apply_async(link=s("b"), countdown=HOUR), ["a"]),
    "chord": (lambda s: chord((s(n, countdown=HOUR) for n in "ab"), s("c")).delay(), ["a", "b"]),
}


@pytest.mark.parametrize("case", DELAYED_CANVASES)
def test_a_delayed_canvas_travels_in_messages(site, case):
    publish, entries = DELAYED_CANVASES[case]
    publish(Consumer(site).step)
    assert listed(site) == entries


def test_a_delayed_chord_without_a_backend_is_listed_until_a_worker_has_seen_it(site):
    worker = Consumer(site, result_backend=None, broker_transport_options={"state": site.url})
    header = [worker.step(name, countdown=HOUR) for name in "ab"]
    chord(header, worker.step("c"), app=worker.app).delay()
    assert listed(site) == ["*", "*"]
    assert (worker.take(), listed(site)) == ([], [])
    worker.stop()
    assert listed(site) == ["*", "*"]


@pytest.mark.parametrize("kind", ["retry", "eta", "step"])
@pytest.mark.parametrize("settle", [Release, lambda delivery: Defer(delivery, 0.0)])
def test_a_released_job_survives_a_flush(site, kind, settle):
    worker = Consumer(site)
    if kind == "step":
        (worker.step("a") | worker.step("b")).delay()
    else:
        worker.send("a")
        (first,) = worker.take()
        worker.store.settle(
            [RetryLater(first, 0, FAILURE) if kind == "retry" else Defer(first, 1e-3)]
        )
    (held,) = wait_for(worker.take)
    worker.store.settle([settle(held)])
    site.redis.flushdb()
    (again,) = wait_for(worker.take)
    assert (again.job_id, again.attempt, again.deliveries) == ("a", held.attempt, held.deliveries)


def test_a_message_released_to_its_list_is_not_restored_after_another_worker_ran_it(site):
    worker, other = Consumer(site), Consumer(site, "other")
    worker.send("a")
    worker.store.settle([Release(worker.take()[0])])
    other.store.settle([Ack(other.take()[0])])
    site.redis.flushdb()
    assert worker.take() == []


def test_the_next_worker_runs_a_returned_retry_once(site):
    site.tasks("""
        from celery import signals

        @app.task(name="flaky", bind=True)
        def flaky(self):
            note(f"attempt {self.request.retries}")
            if not self.request.retries:
                raise self.retry(countdown=3600)

        signals.task_received.connect(lambda **_: note("received"), weak=False)
    """)
    app = site.app()
    app.send_task("flaky", task_id="a")
    worker = site.worker("-c", "1")
    worker.wait_for("Retry in")
    assert worker.stop() == 0
    assert listed(site) == ["a"]
    site.worker()
    wait_for(lambda: [each for each in site.store(app).get(["a"]) if each and not each.deliveries])
    run_now(site.store(app), "a")
    assert site.notes(4) == ["received", "attempt 0", "received", "attempt 1"]


def test_a_worker_runs_only_its_own_tasks_of_a_cancelled_queue(site):
    worker, other = Consumer(site), Consumer(site, "other")
    for name in ("foreign", "retry", "limited", "backlog"):
        worker.send(name)
    (foreign,), (retry, limited) = other.take(1), worker.take(2)
    other.store.settle([Defer(foreign, 1e-6)])
    worker.store.settle([RetryLater(retry, 1e-6, FAILURE)])
    worker.cancel()
    assert ids(worker.take(queue="other")) == ["retry"]
    worker.store.settle([Defer(limited, 1e-6)])
    assert (ids(worker.take(queue="other")), listed(site)) == (["limited"], ["backlog"])
    assert site.redis.keys("{taskmq}:behind:*") == []


def test_a_later_retry_of_a_cancelled_queue_waits_for_a_consumer(site):
    worker = Consumer(site)
    worker.send("running"), (worker.step("step") | worker.step("next")).delay()
    running = worker.take()
    worker.cancel()
    worker.store.settle([RetryLater(each, 0, FAILURE) for each in running])
    assert (worker.take(queue="other"), sorted(listed(site))) == ([], ["*", "running"])


def test_an_outage_loses_no_task_of_a_cancelled_queue(site, monkeypatch, caplog):
    monkeypatch.setattr(cancelled_queues, "REFRESH_INTERVAL", 0)
    worker = Consumer(site)
    worker.send("a"), worker.retry(1e-6)

    def failing(*_):
        raise TransportUnavailable("timed out")

    with monkeypatch.context() as patch:
        patch.setattr(Server, "send", failing), patch.setattr(Server, "ask", failing)
        worker.store.cancelled.update(["celery"], [])
        with pytest.raises(TransportUnavailable):
            worker.take(queue="other")
    assert "Cannot record the cancelled consumer" in caplog.text
    assert (worker.app.control.purge(), ids(worker.take(queue="other"))) == (0, ["a"])


def test_purge_keeps_what_was_sent_before_a_cancellation_until_the_worker_stops(site):
    worker, other = Consumer(site), Consumer(site, "other")
    worker.send("taken", countdown=HOUR), worker.take()
    worker.send("untaken", countdown=HOUR)
    worker.cancel()
    worker.send("late", countdown=HOUR)
    other.stop()
    assert (worker.app.control.purge(), listed(site)) == (1, ["untaken"])
    worker.stop()
    assert worker.app.control.purge() == 2


def test_a_task_that_another_caller_has_returned_gets_no_placeholder(site, monkeypatch):
    worker = Consumer(site)
    worker.send("a", countdown=HOUR)
    assert worker.take() == []
    message_of = delayed_tasks._message_of

    def let_another_caller_overtake(conf, job):
        monkeypatch.setattr(delayed_tasks, "_message_of", message_of)
        worker.stop()
        return message_of(conf, job)

    monkeypatch.setattr(delayed_tasks, "_message_of", let_another_caller_overtake)
    worker.stop()
    assert listed(site) == ["a"]


def test_an_eta_task_runs_after_cancel_consumer_and_purge(site):
    app = site.app()
    site.worker("-c", "1")
    app.send_task("mark", ["later"], task_id="later", countdown=HOUR)
    app.send_task("mark", ["soon"], countdown=2)
    app.send_task("mark", ["now"]).get(60)
    assert app.control.cancel_consumer("celery", reply=True, limit=1, timeout=60)
    assert app.control.purge() == 0
    assert sorted(site.notes(2)) == ["now", "soon"]
    (scheduled,) = app.control.inspect(limit=1, timeout=60).scheduled().values()
    assert [each["request"]["id"] for each in scheduled] == ["later"]
    assert site.redis.keys("*taskmq.none*") == []
    app.control.add_consumer("celery")
    run_now(site.store(app), "later")
    assert site.notes(3)[2] == "later"


@pytest.mark.parametrize("options", [{}, {"global_keyprefix": "shop:"}])
def test_purge_keeps_the_eta_tasks_and_retries_of_a_live_worker(site, monkeypatch, options):
    monkeypatch.setattr(redis_transport, "PURGED_AT_ONCE", 2)
    worker = Consumer(site, broker_transport_options=options)
    worker.send("retry"), worker.retry()
    (worker.step("retried step") | worker.step("next step")).delay(), worker.retry()
    kept = ["retry", "retried step", "next step"]
    for number in range(5):  # in the delayed set, the two kinds alternate
        worker.send(f"limited {number}")
        worker.store.settle([Defer(worker.take(1)[0], 60 * number + 30)])
        kept.append(worker.send(f"eta {number}", countdown=60 * number + 60).id)
        assert worker.take() == []
    worker.send("waiting"), worker.send("untaken eta", countdown=HOUR)
    assert worker.app.control.purge() == 7
    assert None not in worker.store.get(kept)
    assert worker.store.stats(["celery"])[0].delayed == 7
    assert worker.app.control.purge() == 0


def test_purge_keeps_the_eta_tasks_and_retries_of_a_killed_worker(site):
    worker = Consumer(site, is_local=False, heartbeat_age=HOUR)
    worker.send("retry"), worker.retry()
    worker.send("eta", countdown=HOUR), worker.send("running")
    assert ids(worker.take()) == ["running"]
    worker.send("while busy", countdown=HOUR, app_id=stamp(time.time() - HOUR - 60))
    worker.send("after the kill", countdown=HOUR)
    assert (worker.app.control.purge(), listed(site)) == (1, ["while busy"])
    assert None not in worker.store.get(["retry", "eta"])


def test_purge_deletes_everything_after_a_clean_shutdown(site):
    worker = Consumer(site)
    (worker.step("step") | worker.step("next")).delay(), worker.retry()
    worker.send("eta", countdown=HOUR), worker.take()
    worker.stop()
    assert (worker.app.control.purge(), listed(site)) == (2, [])
    assert worker.store.get(["step", "eta"]) == [None, None]


def test_purge_deletes_the_eta_tasks_beyond_their_limit(site):
    worker = Consumer(site, worker_eta_task_limit=2)
    worker.send("taken", countdown=HOUR), worker.take()
    for name in "abc":
        worker.send(name, countdown=HOUR)
    assert (worker.app.control.purge(), listed(site)) == (2, ["a"])


def test_purge_keeps_the_eta_tasks_that_a_busy_worker_has_not_taken_yet(site):
    worker = Consumer(site)
    worker.send("a", countdown=HOUR), worker.send("b", countdown=HOUR)
    (worker.step("first") | worker.step("second")).delay()
    worker.send("waiting"), worker.send("behind the backlog", countdown=HOUR)
    assert (worker.app.control.purge(), listed(site)) == (3, ["a", "b"])
    assert worker.store.stats(["celery"])[0].ready == 2


def test_purge_keeps_delayed_tasks_that_are_due_and_wait_for_a_slot(site, monkeypatch):
    monkeypatch.setattr(redis_transport, "PURGED_AT_ONCE", 2)
    worker = Consumer(site)
    for name in "abcd":
        worker.send(name)
    worker.store.settle([RetryLater(each, 0.001, FAILURE) for each in worker.take()])
    wait_for(lambda: worker.store.stats(["celery"])[0].ready == 4)
    assert ids(wait_for(lambda: worker.take(1))) == ["a"]
    (worker.step("first") | worker.step("second")).delay()
    assert worker.app.control.purge() == 1
    assert ids(worker.take()) == ["b", "c", "d"]


def test_purge_deletes_a_retry_without_a_delay(site):
    worker = Consumer(site)
    worker.send("a"), worker.retry(0)
    assert (worker.app.control.purge(), worker.take()) == (1, [])


def test_a_worker_that_starts_with_purge_leaves_the_eta_tasks_of_another(site):
    worker = Consumer(site)
    worker.send("eta", countdown=HOUR)
    assert worker.take() == []
    worker.send("waiting")
    assert "Erased 1 message " in site.worker("-P", "solo", "--purge").output
    assert worker.store.get(["eta"]) != [None]
