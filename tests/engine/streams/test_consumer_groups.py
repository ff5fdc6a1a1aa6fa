"""The rules of reading, reclaiming, acknowledging and cleaning up, on a real Redis."""

import threading

import pytest
from tests.waiting import wait_for

from taskmq.errors import TransportUnavailable
from taskmq.jobs.failures import describe
from taskmq.streams import depth
from taskmq.streams.group import ConsumerGroup
from taskmq.streams.turns import MAX_SKIPPED
from taskmq.testing import FakeClock, worker_for
from taskmq.transport import Ack, DeadLetter, Release, Reservation, RetryLater, Settled

FAILURE = describe(ValueError("no"))


@pytest.fixture
def subscribed(make_app):
    """An app whose handler ``h`` reads stream ``s`` as group ``g``, and the values it received."""

    def make(settings=(), group="g", **options):
        app, streams = make_app(**dict(settings))
        got = []
        streams.subscribe("s", group=group, name="h", **options)(lambda value: got.append(value))
        return app, streams, got

    return make


def fill(client, count, stream="s", first=1):
    with client.pipeline(transaction=False) as pipe:
        for number in range(first, first + count):
            pipe.xadd(stream, {"payload": number}, id=f"{number}-0")
        pipe.execute()


def reserve(app, limit, worker="w", lease=30.0):
    wanted = Reservation(queues={"default": 1}, worker=worker, lease=lease, limit=limit)
    return app.transport.reserve(wanted)


def drain(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def pending(client, group="g"):
    return client.xpending("s", group)["pending"]


def consumers(client):
    return {each["name"].decode(): each for each in client.xinfo_consumers("s", "g")}


def abandon(app, client, limit):
    """Take entries as a worker that then stays silent for too long to get a grace period."""
    taken = reserve(app, limit, worker="lost", lease=0.01)
    wait_for(lambda: all(each["idle"] > 100 for each in consumers(client).values()))
    return taken


@pytest.mark.parametrize(
    ("start", "expected"), [("earliest", [1, 2, 3]), ("latest", [3]), ("1-0", [2, 3])]
)
def test_the_start_position_applies_only_to_a_new_group(subscribed, client, start, expected):
    fill(client, 2)
    app, _, got = subscribed(start=start)
    drain(app)
    fill(client, 1, first=3)
    restarted, _, later = subscribed(start="latest")
    drain(restarted)
    assert got + later == expected


def test_reads_are_bounded_by_free_slots(make_app, client, running):
    app, streams = make_app()
    started, finish = threading.Semaphore(0), threading.Event()
    streams.subscribe("s", group="g", name="h")(lambda _: (started.release(), finish.wait()))
    fill(client, 50)
    with running(app, concurrency=2):
        assert started.acquire(timeout=60)
        assert started.acquire(timeout=60)
        (stats,) = streams.stats()
        finish.set()
    assert (stats.pending, stats.lag) == (2, 48)


def test_an_empty_pending_list_does_not_hide_the_backlog(subscribed, client):
    app, streams, _ = subscribed()
    fill(client, 3)
    assert [(each.lag, each.pending) for each in streams.stats()] == [(3, 0)]
    assert client.xinfo_groups("s") == []
    app.transport.settle([Ack(*reserve(app, 1))])
    assert [(each.ready, each.running) for each in app.transport.stats()] == [(2, 0)]


@pytest.mark.parametrize(
    ("read", "most", "expected"), [(2, 100, (7, True)), (2, 4, (7, True)), (4, 2, (2, False))]
)
def test_depth_is_counted_when_redis_reports_no_lag(
    subscribed, client, monkeypatch, read, most, expected
):
    monkeypatch.setattr(depth, "MAX_COUNTED", most)
    monkeypatch.setattr(depth, "PAGE", 2)
    app, streams, _ = subscribed()
    fill(client, 10)
    reserve(app, read)
    client.xdel("s", "8-0")
    assert client.xinfo_groups("s")[0].get("lag") is None
    assert [(each.lag, each.lag_is_exact) for each in streams.stats()] == [expected]


def test_depth_leaves_out_entries_that_were_trimmed_unread(subscribed, client):
    app, streams, _ = subscribed()
    fill(client, 10)
    reserve(app, 1)
    client.xtrim("s", maxlen=3, approximate=False)
    assert streams.stats()[0].lag == 3


def test_a_foreign_stream_and_its_other_groups_are_left_as_they_were(make_app, client):
    app, streams = make_app()
    streams.subscribe("s", group="g", name="h")(lambda value: 1 / (value - 2))
    fill(client, 3)
    client.xgroup_create("s", "other", "0")
    client.xreadgroup("other", "theirs", {"s": ">"}, count=1)
    before = client.xrange("s"), client.xinfo_groups("s")
    drain(app)
    assert (client.xrange("s"), client.xinfo_groups("s")[1:]) == before
    assert (pending(client), len(list(app.dead_letters.list()))) == (0, 1)


def test_entries_are_acknowledged_in_any_order_and_only_when_done(subscribed, client):
    app, _, _ = subscribed()
    fill(client, 3)
    first, second, third = reserve(app, 3)
    app.transport.settle([Ack(third), Ack(first)])
    assert [one["message_id"] for one in client.xpending_range("s", "g", "-", "+", 9)] == [b"2-0"]
    assert app.transport.settle([Ack(second)]) == [Settled.DONE]
    assert pending(client) == 0


def test_workers_with_one_name_are_separate_consumers(subscribed, client):
    fill(client, 2)
    taken = [reserve(subscribed()[0], 1) for _ in range(3)]
    assert [[one.job_id for one in each] for each in taken] == [["h@1-0"], ["h@2-0"], []]


def test_abandoned_entries_are_reclaimed_past_the_first_page(subscribed, client):
    fill(client, 1300)
    assert len(reserve(subscribed()[0], 600, worker="alive")) == 600
    abandon(subscribed()[0], client, 700)
    app, _, got = subscribed()
    drain(app)
    assert (got, pending(client)) == (list(range(601, 1301)), 600)


@pytest.mark.parametrize("worker", ["a", "z"], ids=["listed first", "listed last"])
def test_a_busy_worker_takes_abandoned_entries_once(subscribed, client, worker):
    app, _, _ = subscribed()
    fill(client, 3)
    (first,) = reserve(app, 1, worker=worker)
    abandon(subscribed()[0], client, 2)
    taken = wait_for(lambda: reserve(app, 10, worker=worker))
    assert [(each.job_id, each.reclaims) for each in (first, *taken)] == [
        ("h@1-0", 0),
        ("h@2-0", 1),
        ("h@3-0", 1),
    ]


def test_entries_of_a_lost_read_are_found_behind_those_that_are_held(subscribed, client):
    app, _, _ = subscribed()
    fill(client, 601)
    reserve(app, 600, lease=0.01)
    (name,) = consumers(client)
    client.xreadgroup("g", name, {"s": ">"})
    assert [one.job_id for one in wait_for(lambda: reserve(app, 5, lease=0.01))] == ["h@601-0"]


def test_a_long_handler_is_not_reclaimed_while_its_worker_lives(
    make_app, subscribed, client, running
):
    app, streams = make_app(lease=4.0, heartbeat_interval=1.0)  # outlasts a pause
    finish = threading.Event()
    streams.subscribe("s", group="g", name="h")(lambda _: finish.wait())
    rival, _, _ = subscribed()
    fill(client, 1)
    stolen = []

    def is_long_idle():
        stolen.extend(reserve(rival, 1, lease=0.01))
        return streams.stats()[0].longest_idle > 1.5 * app.config.lease

    with running(app, concurrency=1):
        wait_for(lambda: streams.stats()[0].pending)
        wait_for(is_long_idle)
        finish.set()
    assert (stolen, pending(client)) == ([], 0)


def test_a_crash_before_the_ack_repeats_the_run_as_a_reclaim(subscribed, client, redis_url):
    settings = {"transport": "memory://", "url": redis_url, "clock": FakeClock()}
    app, _, got = subscribed(settings)
    fill(client, 1)
    with worker_for(app, crash_at={"h": 1}) as worker:
        worker.run_until_idle()
        assert (got, pending(client)) == ([1], 1)
        worker.advance(app.config.lease)
    assert (got, pending(client)) == ([1, 1], 0)


def test_reclaims_are_counted_apart_from_attempts_and_have_a_ceiling(subscribed, client):
    fill(client, 1)
    taken = [abandon(subscribed(max_deliveries=2)[0], client, 1)[0] for _ in range(2)]
    assert [(each.attempt, each.reclaims) for each in taken] == [(1, 0), (1, 1)]
    app, _, got = subscribed(max_deliveries=2)
    drain(app)
    (letter,) = app.dead_letters.list()
    assert (got, letter.dead_reason, pending(client)) == ([], "worker_lost", 0)
    app.dead_letters.replay(letter.id)
    drain(app)
    assert got == [1]


def test_a_new_worker_gives_a_silent_consumer_time_to_send_a_heartbeat(subscribed, client):
    holder, other = subscribed()[0], subscribed()[0]
    fill(client, 1)
    (entry,) = reserve(holder, 1, worker="holder", lease=1.5)
    wait_for(lambda: all(each["idle"] > 1500 for each in consumers(client).values()))
    assert not reserve(other, 1, lease=1.5)
    assert holder.transport.extend([entry], 1.5)[0].value == "held"
    (reclaimed,) = wait_for(lambda: reserve(other, 1, lease=1.5))  # it is silent again
    assert (reclaimed.job_id, reclaimed.reclaims) == (entry.job_id, 1)


def test_a_released_entry_keeps_its_place_and_is_not_counted(subscribed, client):
    app, streams, _ = subscribed()
    fill(client, 3)
    app.transport.settle([Release(each) for each in reserve(app, 2)])
    assert streams.stats()[0].as_queue().ready == 3
    taken = reserve(subscribed()[0], 3)
    assert [(one.job_id, one.reclaims) for one in taken] == [(f"h@{n}-0", 0) for n in (1, 2, 3)]


def test_a_worker_that_lost_an_entry_cannot_dead_letter_it(subscribed, client):
    slow, _, _ = subscribed()
    fill(client, 1)
    (stale,) = abandon(slow, client, 1)
    assert len(reserve(subscribed()[0], 1)) == 1
    assert slow.transport.check([stale])[0].value == "lost"
    assert slow.transport.settle([DeadLetter(stale, "error", FAILURE)]) == [Settled.LEASE_LOST]
    assert (list(slow.dead_letters.list()), pending(client)) == ([], 1)


@pytest.mark.parametrize("command", [("XDEL", "s", "1-0"), ("XTRIM", "s", "MAXLEN", 1)])
def test_a_pending_entry_that_was_deleted_is_reported(subscribed, client, command):
    fill(client, 2)
    abandon(subscribed()[0], client, 2)
    client.execute_command(*command)
    app, _, got = subscribed()
    drain(app)
    letters = [(each.id, each.dead_reason) for each in app.dead_letters.list()]
    assert (got, letters, pending(client)) == ([2], [("h@1-0", "entry_deleted")], 0)


def test_an_entry_stays_pending_until_its_retry_is_stored(subscribed, client, monkeypatch):
    app, _, _ = subscribed()
    fill(client, 1)
    retry = RetryLater(*reserve(app, 1), 60, FAILURE)

    def unavailable(sealed):
        raise TransportUnavailable("down")

    with monkeypatch.context() as patch, pytest.raises(TransportUnavailable):  # noqa: PT012  # one step
        patch.setattr(app.transport.inner, "enqueue", unavailable)
        app.transport.settle([retry])
    assert pending(client) == 1
    app.transport.settle([retry])
    (job,) = app.transport.get(["h@1-0"])
    assert (job.state, job.attempt, pending(client)) == ("RETRYING", 2, 0)


def test_a_crash_between_the_handoff_and_the_ack_runs_nothing_twice(
    subscribed, client, monkeypatch
):
    crashed, _, _ = subscribed()
    fill(client, 1)
    letter = DeadLetter(*abandon(crashed, client, 1), "error", FAILURE)
    with monkeypatch.context() as patch:
        patch.setattr("taskmq.streams.handoff._apply_now", lambda *_: None)
        patch.setattr(ConsumerGroup, "ack", lambda *_: None)
        crashed.transport.settle([letter])
    app, _, got = subscribed()
    drain(app)
    assert [each.dead_reason for each in app.dead_letters.list()] == ["error"]
    assert (got, pending(client)) == ([], 0)


def test_a_recreated_stream_is_consumed_and_reused_ids_lose_no_dead_letter(make_app, client):
    app, streams = make_app()
    streams.subscribe("s", group="g", name="h")(lambda _: 1 / 0)
    for payload in ("1", "2"):
        client.delete("s")
        client.xadd("s", {"payload": payload}, id="1-0")
        drain(app)
    assert len(list(app.dead_letters.list())) == 2


def test_a_running_worker_recreates_a_deleted_group(subscribed, client, running):
    app, _, got = subscribed(start="latest")
    with running(app):
        wait_for(lambda: client.exists("s"))
        with client.pipeline() as atomically:
            atomically.delete("s").xadd("s", {"payload": 1}).execute()
        wait_for(lambda: got == [1])


def test_only_empty_consumers_of_taskmq_are_removed(subscribed, client):
    fill(client, 2)
    gone, _, _ = subscribed()
    gone.transport.settle([Ack(*abandon(gone, client, 1))])
    reserve(subscribed()[0], 1, worker="busy")
    client.xgroup_createconsumer("s", "g", "theirs")
    drain(subscribed()[0])
    assert sorted(name.partition(":")[0] for name in consumers(client)) == ["busy", "theirs"]
    assert pending(client) == 1


def test_an_owned_stream_does_not_grow_and_keeps_pending_entries(subscribed, client):
    app, _, _ = subscribed(owned=True)
    fill(client, 1)
    reserve(subscribed(owned=True)[0], 1, worker="busy")
    for first in (2, 102, 202):
        fill(client, 100, first=first)
        drain(app)
        assert [entry_id for entry_id, _ in client.xrange("s")] == [b"1-0"]


def test_an_owned_stream_is_trimmed_only_behind_its_slowest_group(subscribed, client):
    app, _, _ = subscribed(owned=True)
    fill(client, 5)
    client.xgroup_create("s", "other", "0")
    client.xreadgroup("other", "theirs", {"s": ">"}, count=3)
    for acknowledged, left in [("1-0", 4), ("3-0", 4), ("2-0", 2)]:
        client.xack("s", "other", acknowledged)
        drain(app)
        assert client.xlen("s") == left


def test_a_delayed_retry_survives_the_cleanup_of_its_entry(subscribed, client):
    app, _, got = subscribed(owned=True)
    fill(client, 1)
    app.transport.settle([RetryLater(*reserve(app, 1), 0.05, FAILURE)])
    assert client.xlen("s") == 0
    with worker_for(app) as worker:
        worker.run_until_idle(30)
    assert got == [1]


def test_higher_priorities_go_first_and_lower_ones_are_not_starved(make_app, client):
    app, streams = make_app()
    streams.subscribe("high", group="g", name="high", priority=5)(lambda _: None)
    streams.subscribe("low", group="g", name="low", priority=-5)(lambda _: None)
    job = app.task(name="job")(lambda: None)
    fill(client, 100, "high")
    fill(client, 100, "low")
    job.submit_many([()] * 10)
    order = [reserve(app, 1)[0].priority for _ in range(4 * (MAX_SKIPPED + 2))]
    assert order[:MAX_SKIPPED] == [5] * MAX_SKIPPED
    assert all({0, -5} <= set(order[n : n + MAX_SKIPPED + 3]) for n in range(1, 25))
    assert order.count(5) > 3 * (order.count(0) + order.count(-5))


def test_tasks_and_entries_of_one_priority_take_turns(subscribed, client):
    app, _, _ = subscribed()
    fill(client, 10)
    app.task(name="job")(lambda: None).submit_many([()] * 10)
    assert [reserve(app, 1)[0].job_id.startswith("h@") for _ in range(6)] == [False, True] * 3


def test_a_task_and_a_pause_are_noticed_during_a_flood_of_entries(subscribed, client):
    app, _, _ = subscribed()
    fill(client, 5000)
    reserve(app, 2)
    job = app.task(name="job", priority=1)(lambda: None).delay()
    wait_for(lambda: job.id in [each.job_id for each in reserve(app, 2)])
    app.pause("default")
    wait_for(lambda: not reserve(app, 2))
    assert pending(client) < 4000
