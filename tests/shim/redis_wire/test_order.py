"""Messages, retries, due jobs, workflow steps and native jobs share one queue fairly."""

import math
import time
from datetime import datetime, timezone
from types import SimpleNamespace

import pytest
from tests.waiting import wait_for

from taskmq.jobs.envelope import VERSION, Envelope, seal
from taskmq.records import Failure
from taskmq.transport import MAX_BATCH_BYTES, Ack, Defer, Release, RetryLater, server_clock
from taskmq.transports.redis.lists.inbound import InboundStore

pytestmark = pytest.mark.integration

FAILURE = Failure(type="builtins.ValueError", message="not yet")


def send(app, *task_ids, **options):
    for each in task_ids:
        app.send_task("mark", [each], task_id=each, **options)


def drain(site, app, limit):
    order = []
    while deliveries := site.reserve(app, limit):
        order += [each.job_id for each in deliveries]
        site.store(app).settle([Ack(each) for each in deliveries])
    return "".join(order)


def retry_first(site, app, delay=0.0):
    (first,) = site.reserve(app, 1)
    site.store(app).settle([RetryLater(first, delay, FAILURE)])


def test_a_retry_runs_after_earlier_messages_and_before_later_ones(site):
    app = site.app()
    send(app, *"abc")
    retry_first(site, app)
    send(app, *"de")
    assert drain(site, app, 1) == "bcade"
    assert site.redis.keys("{taskmq}:behind:*") == []


def test_a_requeued_message_stays_ahead_of_a_retry(site):
    app = site.app()
    send(app, *"abc")
    first, second = site.reserve(app, 2)
    site.store(app).settle([RetryLater(first, 0.0, FAILURE), Release(second)])
    send(app, "d")
    assert drain(site, app, 1) == "bcad"


def test_a_retry_whose_turn_has_passed_runs_when_it_is_due(site):
    app = site.app()
    send(app, *"ab")
    retry_first(site, app, delay=600)
    send(app, *"cd")
    assert drain(site, app, 1) == "bcd"
    assert site.store(app).stats(["celery"])[0].delayed == 1


@pytest.mark.parametrize("later", ["", "e"])
def test_a_retry_does_not_wait_for_messages_that_others_have_taken(site, later):
    app = site.app()
    send(app, *"abcd")
    retry_first(site, app)
    site.redis.delete("celery")
    send(app, *later)
    assert drain(site, app, 1) == f"a{later}"


def test_a_retry_that_waits_for_its_turn_can_be_revoked_and_purged(site):
    app = site.app()
    send(app, *"abc")
    retry_first(site, app)
    retry_first(site, app)
    assert site.store(app).revoke(["a"]) == [True]
    assert site.store(app).purge("celery") == 2
    send(app, "d")
    assert drain(site, app, 1) == "d"


def test_a_task_that_releases_itself_goes_to_the_back_too(site):
    app = site.app()
    send(app, *"abc")
    site.store(app).settle([Defer(site.reserve(app, 1)[0], 0.0, behind=True)])
    assert drain(site, app, 1) == "bca"


BOTH = ("celery", "mail")
IN_ORDER = {"broker_transport_options": {"queue_order_strategy": "priority"}}
LATER_LISTS = {
    "priority": ({}, {"priority": 9}),
    "queue": (IN_ORDER, {"queue": "mail"}),
    "both": (IN_ORDER, {"queue": "mail", "priority": 9}),
}


@pytest.fixture
def clock(monkeypatch):
    """The store's time, which a test moves by less than an exchange's timeout."""
    clock = SimpleNamespace(now=time.time())
    monkeypatch.setattr(InboundStore, "_now", lambda _: clock.now)
    monkeypatch.setattr(server_clock, "TOLERANCE", math.inf)  # the worker's moves with it
    return clock


def soon(clock):
    return datetime.fromtimestamp(clock.now + 0.5, timezone.utc)


def take(site, app, limit):
    return site.reserve(app, limit, BOTH, lease=3600)


def ids(deliveries):
    return "".join(each.job_id for each in deliveries)


def accept(site, app, clock, kind, task_id, **options):
    """Let a worker take a task that is due in half a second."""
    send(app, task_id, eta=soon(clock) if kind == "eta" else None, **options)
    site.store(app).settle([RetryLater(each, 0.5, FAILURE) for each in take(site, app, 1)])
    assert take(site, app, 1) == []


@pytest.mark.parametrize("kind", ["eta", "retry"])
@pytest.mark.parametrize("priority", [0, 6])
@pytest.mark.parametrize("queue", BOTH)
def test_a_due_task_runs_before_the_lists_of_its_priority(site, clock, queue, priority, kind):
    app = site.app(**IN_ORDER)
    accept(site, app, clock, kind, "x", queue=queue, priority=priority)
    send(app, *"abcd", priority=priority)
    assert ids(take(site, app, 1)) == "a"
    clock.now += 1
    (due,) = take(site, app, 1)
    assert due.job_id == "x"
    site.store(app).settle([Release(due)])
    assert ids(take(site, app, 3)) == "xbc"


@pytest.mark.parametrize("kind", ["eta", "retry"])
@pytest.mark.parametrize("settings", [{}, IN_ORDER], ids=["round_robin", "in_order"])
@pytest.mark.parametrize("limit", [1, 10])
def test_a_due_task_keeps_its_priority(site, clock, settings, kind, limit):
    app = site.app(**settings)
    for task_id, priority in ("z", 9), ("y", 6), ("x", 0):
        accept(site, app, clock, kind, task_id, priority=priority)
    for task_id, priority in ("c", 9), ("b", 3), ("a", 0):
        send(app, task_id, priority=priority)
    clock.now += 1
    assert "".join(ids(take(site, app, limit)) for _ in range(6)) == "xabyzc"


@pytest.mark.parametrize("delay", [0, 0.5])
@pytest.mark.parametrize("case", LATER_LISTS)
def test_a_retry_stays_behind_the_backlog_of_an_earlier_list(site, clock, case, delay):
    settings, options = LATER_LISTS[case]
    app = site.app(**settings)
    send(app, "x", **options)
    (first,) = take(site, app, 1)
    send(app, *"ab")
    site.store(app).settle([RetryLater(first, delay, FAILURE)])
    clock.now += 1
    assert [ids(take(site, app, 1)) for _ in range(4)] == ["a", "b", "x", ""]
    assert site.redis.keys("{taskmq}:behind:*") == []


@pytest.mark.parametrize("case", LATER_LISTS)
def test_a_rate_limited_task_keeps_its_priority(site, clock, case):
    settings, options = LATER_LISTS[case]
    app = site.app(**settings)
    send(app, "x", **options)
    site.store(app).settle([Defer(take(site, app, 1)[0], 0.5)])
    send(app, "a")
    clock.now += 1
    assert [ids(take(site, app, 1)) for _ in range(2)] == ["a", "x"]


@pytest.mark.parametrize("case", LATER_LISTS)
def test_native_jobs_keep_their_priority_beside_a_due_task(site, clock, case):
    settings, options = LATER_LISTS[case]
    app = site.app(**settings)
    send(app, "x", eta=soon(clock), **options)
    assert take(site, app, 1) == []
    common = {"v": VERSION, "task": "mark", "queue": "celery", "enqueued_at": clock.now}
    high = Envelope(id="h", priority=5, **common)
    low = Envelope(id="l", priority=-9, eta=clock.now + 0.1, **common)
    site.store(app).enqueue([seal(high, 1000), seal(low, 1000)])
    send(app, "a")
    clock.now += 1
    expected = "haxl" if options.get("priority") else "hxal"
    assert "".join(ids(take(site, app, 1)) for _ in range(4)) == expected


def test_native_jobs_and_messages_alternate(site):
    app = site.app()
    send(app, *"abc")
    jobs = [Envelope(v=VERSION, id=name, task="native", queue="celery") for name in "12345"]
    site.store(app).enqueue([seal(each, 1000) for each in jobs])
    assert drain(site, app, 1) == "1a2b3c45"


def test_large_messages_are_taken_a_few_at_a_time(site):
    app = site.app()
    for _ in range(6):
        app.send_task("mark", ["x" * (MAX_BATCH_BYTES // 2)])
    assert [len(site.reserve(app)) for _ in range(4)] == [2, 2, 2, 0]


def test_retrying_tasks_do_not_starve_the_task_that_they_wait_for(site):
    site.tasks("""
        @app.task(name="poll", bind=True, max_retries=None)
        def poll(self):
            if not os.path.exists("notes") or not os.path.getsize("notes"):
                raise self.retry(countdown=0)
            note("poll")
    """)
    app = site.app()
    for _ in range(5):
        app.send_task("poll")
    send(app, "import")
    site.worker()
    assert site.notes(6) == ["import", *["poll"] * 5]


@pytest.mark.parametrize("acks_late", [None, False])
def test_a_rate_limited_backlog_keeps_its_order_and_follows_a_new_limit(site, acks_late):
    site.tasks(f"""
        @app.task(name="limited", rate_limit="1/h", acks_late={acks_late})
        def limited(number):
            note(number)
    """)
    app = site.app()
    for number in range(40):
        app.send_task("limited", [number])
        if number == 4:
            send(app, "free")
    site.worker("-P", "solo", "-c", "1")
    assert site.notes(2) == ["0", "free"]
    assert site.redis.llen("celery") == 35
    wait_for(lambda: app.control.rate_limit("limited", "100/s", reply=True, limit=1))
    assert site.notes(41)[2:] == [str(number) for number in range(1, 40)]
