"""Topology, prefetch and outages on RabbitMQ."""

import signal

import pytest
from tests.shim.broker.rabbitmq_admin import consumer_tags, copies
from tests.waiting import wait_for

from taskmq_celery.wire.broker import findings

QUORUM = "task_default_queue_type='quorum'"
DEAD_LETTERING = (
    "task_queues=[Queue('failed', routing_key='failed'), Queue('celery', queue_arguments="
    "{'x-dead-letter-exchange': '', 'x-dead-letter-routing-key': 'failed'})]"
)


@pytest.mark.parametrize("settings", ["", QUORUM], ids=["classic", "quorum"])
def test_eta_tasks_do_not_use_up_the_prefetch_limit(rabbit, settings):
    rabbit.configure(f"worker_prefetch_multiplier=1, {settings}")
    later = {rabbit.send("note", "later", countdown=3600) for _ in range(20)}
    for _ in range(5):
        rabbit.send("block", "now")
    worker = rabbit.worker()
    rabbit.notes(1)
    (scheduled,) = rabbit.app.control.inspect(limit=1, timeout=30).scheduled().values()
    assert {each["request"]["id"] for each in scheduled} == later
    assert rabbit.depth() == 4
    worker.send(signal.SIGTERM)
    wait_for(lambda: rabbit.depth() == 24, "the return of unstarted tasks while one still runs")


def test_batched_acks_never_cover_a_task_that_is_still_held(rabbit):
    for number in range(200):
        rabbit.send("note", number)
        if number == 100:
            rabbit.send("note", "later", countdown=3600)
    worker = rabbit.worker()
    rabbit.notes(200)
    worker.send(signal.SIGTERM)
    worker.wait()
    assert wait_for(rabbit.depth) == 1


def test_rate_limited_tasks_stay_in_the_broker(rabbit):
    rabbit.configure("task_annotations={'note': {'rate_limit': '5/s'}}")
    for number in range(200):
        rabbit.send("note", number)
    rabbit.worker()
    rabbit.notes(4)
    assert rabbit.depth() + len(rabbit.notes()) > 180


def test_messages_prefetched_for_short_tasks_do_not_wait_behind_a_long_one(rabbit):
    for number in range(300):
        rabbit.send("note", number)
    for _ in range(40):
        rabbit.send("block", "long")
    rabbit.worker()
    rabbit.notes(301)
    assert wait_for(lambda: rabbit.depth() >= 37)


def test_native_delayed_delivery_carries_retries(rabbit):
    delay_queues = "broker_native_delayed_delivery_queue_type='classic'"
    rabbit.configure(f"{QUORUM}, task_default_exchange_type='topic', {delay_queues}")
    rabbit.send("note", "before any worker", countdown=1.2)
    rabbit.worker()
    rabbit.send("note", "later", countdown=5000)
    assert wait_for(lambda: rabbit.depth("celery_delayed_12")) == 1
    rabbit.send("retry", 1.3)
    assert sorted(rabbit.notes(4)) == ["before any worker", "try 0", "try 1", "try 2"]


def test_broadcast_and_queue_changes_work(rabbit):
    rabbit.configure("task_queues=[Broadcast('all')]")
    rabbit.worker(), rabbit.worker()
    rabbit.send("note", "both", queue="all")
    assert rabbit.notes(2) == ["both", "both"]
    rabbit.send("note", "extra", queue="extra")
    rabbit.app.control.add_consumer("extra")
    assert rabbit.notes(3)[2] == "extra"


def test_a_cancelled_consumer_runs_the_tasks_that_it_has_accepted(rabbit, rabbitmq_server):
    worker = rabbit.worker()
    rabbit.send("note", "tomorrow", countdown=86_400)
    rabbit.send("note", "due", countdown=5)
    rabbit.send("block", "long"), rabbit.notes(1)
    assert rabbit.app.control.cancel_consumer("celery", reply=True, limit=1, timeout=60)
    wait_for(lambda: not consumer_tags(rabbitmq_server, rabbit))
    rabbit.send("note", "new"), rabbit.unblock()
    assert sorted(rabbit.notes(3)) == ["due", "long", "long done"]
    assert rabbit.depth() == 1
    assert worker.stop() == 0
    wait_for(lambda: rabbit.depth() == 2)


def test_rejections_reach_the_queues_own_dead_letter_exchange(rabbit, rabbitmq_server):
    code = "@app.task(name='late', acks_late=True)\ndef late(): block('late'), reject()"
    rabbit.configure(DEAD_LETTERING, code, consumer_timeout=0.5)
    rabbit.send("note", "declares the queue", queue="failed")
    rabbit.worker("-Q", "celery")
    rabbit.send("note")  # a TypeError, which is acknowledged
    rabbit.send("reject"), rabbit.send("fail")
    rabbit.send("late"), rabbit.notes(1)
    wait_for(lambda: copies(rabbitmq_server, rabbit)), rabbit.unblock()
    wait_for(lambda: rabbit.depth("failed") == 4)
    assert rabbit.depth("taskmq.dead") == 0


def test_a_task_that_kills_its_child_is_capped_and_can_be_edited(rabbit):
    rabbit.configure(code="@app.task(name='maybe')\ndef maybe(x): note(x) if x else crash()")
    task_id = rabbit.send("maybe", "")
    rabbit.worker()
    wait_for(lambda: rabbit.depth("taskmq.dead"))
    rabbit.dead_letters.replay(task_id, args=["mended"])
    assert rabbit.notes(6) == [*["crash"] * 5, "mended"]


def test_acks_late_false_is_at_most_once_and_keeps_prefetched_tasks(rabbit):
    rabbit.configure("task_acks_late=False, worker_prefetch_multiplier=4")
    rabbit.send("crash"), rabbit.send("note", "prefetched")
    assert rabbit.program.worker("-P", "solo", "--without-mingle").exit_code() == -9
    rabbit.worker()
    assert rabbit.notes(2) == ["crash", "prefetched"]


def test_an_unknown_task_waits_for_a_worker_that_knows_it(rabbit):
    rabbit.send("new"), rabbit.send("note", "known")
    forgotten = rabbit.send("gone", headers={"taskmq_notes": '{"parked_at": 1}'})
    old = rabbit.worker()
    wait_for(lambda: rabbit.depth("taskmq.dead"))
    rabbit.configure(code="@app.task(name='new')\ndef new(): note('new')")
    old.stop()
    rabbit.worker()
    assert rabbit.notes(2) == ["known", "new"]
    assert [letter.id for letter in rabbit.dead_letters.list()] == [forgotten]


@pytest.mark.parametrize(("cancels", "starts"), [(False, 1), (True, 2)])
def test_a_running_task_survives_a_failover(rabbitmq_url, proxy, deploy, cancels, starts):
    site = deploy(f"{proxy.through(rabbitmq_url)};{rabbitmq_url}")
    site.configure(f"worker_cancel_long_running_tasks_on_connection_loss={cancels}")
    site.send("block", "long")
    worker = site.worker("-c", "2")
    site.notes(1)
    proxy.refuse(), proxy.reset()
    worker.wait_for("Connection to broker lost")
    worker.wait_for("Connected to")
    site.send("note", "after")
    site.notes(starts + 1)
    site.unblock()
    assert worker.stop() == 0
    assert sorted(site.notes()) == ["after", *["long"] * starts, "long done"]
    assert site.depth() == 0


def test_heartbeats_find_a_silent_broker_and_retry_can_be_off(rabbitmq_url, proxy, deploy):
    site = deploy(proxy.through(rabbitmq_url))
    site.configure("broker_heartbeat=1, broker_connection_retry=False")
    site.send("block", "long")
    worker = site.worker("-P", "solo")
    site.notes(1)
    proxy.black_hole()
    worker.wait_for("broker_connection_retry=False")
    proxy.heal(), site.unblock()
    assert worker.exit_code() == 1


def test_a_queue_with_other_arguments_stops_the_worker(rabbit):
    rabbit.send("note", 1)
    rabbit.configure("task_queue_max_priority=5")
    worker = rabbit.program.worker("--without-mingle")
    assert worker.exit_code() == 1
    assert "inequivalent arg 'x-max-priority'" in worker.output


def test_tasks_publish_with_confirms_and_without_heartbeats(rabbit):
    code = (
        "@app.task(name='look')\ndef look():\n"
        "    with app.producer_or_acquire() as producer:\n"
        "        link = producer.connection.connection\n"
        "        note((link.confirm_publish, bool(link.heartbeat)))\n"
    )
    rabbit.configure(code=code, confirm_publish=False)
    rabbit.send("look")
    rabbit.worker()
    assert rabbit.notes(1) == ["(True, False)"]


def test_restricted_permissions_degrade_with_a_warning(rabbit, rabbitmq_server):
    vhost, allowed = rabbit.url.rpartition("/")[2], '<<"celery|amq.default">>'
    rabbitmq_server.evaluate(
        f'rabbit_auth_backend_internal:set_permissions(<<"guest">>, <<"{vhost}">>, '
        f'{allowed}, {allowed}, {allowed}, <<"tests">>)'
    )
    rabbit.configure(consumer_timeout=0.5)
    rabbit.app.control.revoke("any")
    worker = rabbit.worker()
    rabbit.send("note", "refused", serializer="pickle")
    rabbit.send("note", "eta", countdown=1), rabbit.send("requeue", 2)
    assert "eta" in rabbit.notes(3)
    assert worker.output.count("cannot use queues named taskmq.*") == 1
    assert any("cannot use queues" in line for line in findings(rabbit.app))


def test_waiting_tasks_are_reported_as_received_once(rabbit):
    rabbit.configure("worker_prefetch_multiplier=2")
    worker = rabbit.worker("-l", "INFO")
    later = rabbit.send("note", "later", countdown=3600)
    rabbit.send("block", "first")
    behind = rabbit.send("note", "behind")
    worker.wait_for(rf"{later}\] received")
    worker.wait_for(rf"{behind}\] received")
    rabbit.unblock()
    worker.wait_for(rf"{behind}\] succeeded")
    assert worker.output.count(f"{behind}] received") == 1


def test_a_refused_link_does_not_repeat_an_accepted_one(rabbit):
    limit = "{'x-max-length': 1, 'x-overflow': 'reject-publish'}"
    full = f"Queue('full', routing_key='full', queue_arguments={limit})"
    rabbit.configure(f"task_queues=[Queue('celery'), Queue('free', routing_key='free'), {full}]")
    rabbit.send("note", "takes the place", queue="full")
    worker = rabbit.worker("-Q", "celery")
    links = [rabbit.app.signature("note", queue=queue) for queue in ("free", "full")]
    task_id = rabbit.send("note", "first", link=links)
    worker.wait_for(rf"{task_id}\] raised")
    assert rabbit.depth("free") == 1


@pytest.mark.parametrize("gets_room", [True, False])
def test_a_refused_successor_is_retried_briefly(rabbit, gets_room):
    limit = "{'x-max-length': 1, 'x-overflow': 'reject-publish'}"
    full = f"Queue('full', routing_key='full', queue_arguments={limit})"
    rabbit.configure(f"task_queues=[Queue('celery'), {full}]")
    rabbit.send("note", "takes the place", queue="full")
    worker = rabbit.worker("-Q", "celery")
    task_id = rabbit.send("note", "first", link=rabbit.app.signature("note", queue="full"))
    worker.wait_for("broker or result backend unavailable")
    if gets_room:
        rabbit.transport.purge("full")
    worker.wait_for(rf"{task_id}\] {'succeeded' if gets_room else 'raised'}")
    assert (rabbit.notes(), rabbit.depth("full")) == (["first"], 1)
