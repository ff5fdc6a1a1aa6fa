"""kombu's lists as the engine's queues: order, depth, leases and what goes back."""

import pytest
from tests.shim.known_tasks import known
from tests.waiting import wait_for

from celery import chord
from celery._bridge.control.inspection import pages
from taskmq.records import Failure, JobFilter
from taskmq.transport import Ack, DeadLetter, Release, Settled

pytestmark = pytest.mark.integration


def ids(deliveries):
    return [each.job_id for each in deliveries]


def send(app, *task_ids, **options):
    for each in task_ids:
        app.send_task("mark", [each], task_id=each, **options)


def step(app, task_id, **options):
    return known(app, "mark", [task_id], task_id=task_id, **options)


def test_the_fast_path_sends_what_kombu_sends(site):
    app = site.app()
    for _ in range(2):
        app.send_task("mark", ["é\n"], {"n": 1.5}, task_id="same", parent_id="p", priority=4)
    by_kombu, by_template = site.queued("celery\x06\x163")
    assert "-" in by_kombu["properties"].pop("delivery_tag")
    assert "-" not in by_template["properties"].pop("delivery_tag")
    assert by_kombu["properties"].pop("app_id") <= by_template["properties"].pop("app_id")
    assert by_template == by_kombu


def test_the_backlog_stays_in_the_list_and_released_jobs_return_to_its_head(site):
    app = site.app()
    send(app, *"abcde")
    before = site.queued()
    taken = site.reserve(app, 3)
    assert (ids(taken), site.redis.llen("celery")) == (list("abc"), 2)
    site.store(app).settle([Release(each) for each in taken])
    assert site.queued() == before
    assert site.store(app).get(["a"]) == [None]


def test_a_message_whose_lease_ends_is_delivered_again(site):
    app = site.app()
    send(app, "a")
    site.reserve(app, lease=0.01)
    (again,) = wait_for(lambda: site.reserve(app))
    assert (again.job_id, again.reclaims) == ("a", 1)


def test_a_repeated_ack_does_not_settle_a_later_message_with_the_same_id(site):
    app = site.app()
    send(app, "a", "a")
    (first,) = site.reserve(app, 1)
    site.store(app).settle([Ack(first)])
    assert ids(site.reserve(app, 1)) == ["a"]
    assert site.store(app).settle([Ack(first)]) == [Settled.LEASE_LOST]


def test_two_unfinished_messages_may_share_an_id(site):
    app = site.app()
    send(app, "a", "a")
    assert len(set(ids(site.reserve(app)))) == 2


def test_delayed_messages_do_not_hold_up_the_ones_behind(site):
    app = site.app()
    send(app, *"abc", countdown=3600)
    send(app, "now")
    assert ids(site.reserve(app, 1)) == ["now"]
    assert site.store(app).stats(["celery"])[0].delayed == 3


def test_the_lowest_priority_number_runs_first_in_workflows_too(site):
    app = site.app()
    send(app, "9", priority=9)
    (step(app, "6", priority=6) | step(app, "later")).delay()
    send(app, "0", priority=0)
    send(app, "4", priority=4)
    assert [ids(site.reserve(app, 1))[0] for _ in range(4)] == list("0469")


@pytest.mark.parametrize("limit", [1, 4])
@pytest.mark.parametrize(
    ("strategy", "order"), [("round_robin", "ZAza"), ("priority", "ZzAa"), ("sorted", "AaZz")]
)
def test_queue_order_strategy_is_honoured(site, strategy, order, limit):
    app = site.app(broker_transport_options={"queue_order_strategy": strategy})
    send(app, "A", "a", queue="a")
    send(app, "Z", "z", queue="z")
    taken = [each for _ in range(4 // limit) for each in site.reserve(app, limit, ("z", "a"))]
    assert "".join(ids(taken)) == order


def test_ready_workflow_steps_count_in_the_list_and_wait_their_turn(site):
    app = site.app()
    send(app, "before")
    chord([step(app, "x"), step(app, "y")])(step(app, "body"))
    send(app, "after")
    assert site.redis.llen("celery") == site.store(app).stats(["celery"])[0].ready == 4
    taken = [site.reserve(app, 1)[0] for _ in range(4)]
    assert (ids(taken), site.redis.llen("celery")) == (["before", "x", "y", "after"], 0)
    site.store(app).settle([Ack(each) for each in taken])
    assert site.redis.llen("celery") == 1


def test_a_step_runs_although_another_consumer_took_its_placeholder(site):
    app = site.app()
    (step(app, "x") | step(app, "y")).delay()
    site.redis.rpop("celery")
    assert ids(site.reserve(app)) == ["x"]


def test_the_placeholder_of_a_revoked_step_is_removed(site):
    app = site.app()
    (step(app, "x") | step(app, "y")).delay()
    app.control.revoke("x")
    assert (site.reserve(app), site.redis.llen("celery")) == ([], 0)


def test_a_paused_queue_keeps_its_messages(site):
    app = site.app()
    send(app, "a")
    site.store(app).pause("celery", by="test")
    assert (site.reserve(app), site.redis.llen("celery")) == ([], 1)


def test_find_pages_through_jobs_and_then_messages(site):
    app, names = site.app(), [f"t{n}" for n in range(1200)]
    send(app, *names)
    site.reserve(app, 5)
    assert [each.id for each in pages(site.store(app), JobFilter())] == names


def test_purge_counts_messages_and_steps_once(site):
    app = site.app()
    send(app, "a", priority=9)
    (step(app, "x") | step(app, "y")).delay()
    assert (app.control.purge(), site.redis.keys("celery*")) == (2, [])


@pytest.mark.parametrize("query", ["", "?namespace=own"])
def test_only_failures_by_the_tasks_own_exception_expire(site, query):
    keeping = site.app(broker_url=site.url + query, result_expires=0.001)
    keeping.conf.taskmq_dead_letter_expires = 3600
    app = site.app(broker_url=site.url + query, result_expires=0.001)
    store = site.store(app)
    for owner, name, reason in [
        (keeping, "kept", "error"),
        (app, "rejected", "rejected"),
        (app, "replayed", "error"),
        (app, "failed", "error"),
    ]:
        send(owner, name)
        site.store(owner).settle([DeadLetter(site.reserve(owner)[0], reason, Failure(type="E"))])
    store.replay(["replayed"], {})
    wait_for(lambda: store.maintain() and store.get(["failed"]) == [None])
    assert None not in store.get(["kept", "rejected", "replayed"])


def test_a_worker_takes_native_jobs_beside_messages(site):
    send(site.native_app(), "job")
    assert site.redis.llen("celery") == 0
    send(app := site.app(), "message")
    assert sorted(ids(site.reserve(app))) == ["job", "message"]
