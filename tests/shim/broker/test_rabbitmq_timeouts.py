"""Long and delayed tasks outlast RabbitMQ's consumer timeout, whatever limits their queue has.

Most tests tell the worker of a short timeout, while the server keeps its own.
"""

import re
import signal
import time
from contextlib import contextmanager, suppress
from functools import partial

import pytest
from amqp.exceptions import MessageNacked
from kombu import Connection
from kombu.exceptions import OperationalError
from tests import services
from tests.shim.broker.rabbitmq_admin import (
    clear_policy,
    consumer_tags,
    copies,
    own_queues,
    set_policy,
    unacknowledged,
    vhost,
)
from tests.waiting import wait_for

from taskmq import ConfigError
from taskmq_celery.wire.broker import findings

QUORUM = "task_default_queue_type='quorum'"
BOUNDED = (
    "worker_prefetch_multiplier=1, task_queues=[Queue('celery', queue_arguments="
    "{'x-max-length': 3, 'x-overflow': 'reject-publish'})]"
)
ASSUME = (
    "from taskmq_celery.wire.broker.drivers.rabbitmq import consumer_timeout\n"
    "consumer_timeout.DEFAULT = {}\n"
)
KINDS = pytest.mark.parametrize("kind", ["classic", "quorum"])
# RabbitMQ checks once a minute, and each check closes a channel again until the client has replied.
# A short channel_tick_interval would leave the worker only that long, so these skip such a channel.
FREQUENT_TIMEOUT_CHECKS = """
    application:set_env(rabbit, channel_tick_interval, 86400000),
    IsClosing = fun(C) -> (catch rabbit_channel:info(C, [state])) == [{state, closing}] end,
    spawn(fun Check() ->
        [C ! tick || C <- rabbit_channel:list_local(), not IsClosing(C)],
        timer:sleep(200),
        Check()
    end),
    ok"""


@pytest.fixture(scope="module")
def server(require_server):
    require_server(services.RabbitMQ.program)
    with services.RabbitMQ() as own:
        own.evaluate(FREQUENT_TIMEOUT_CHECKS)
        own.evaluate(
            "application:set_env(rabbit, dead_letter_worker_publisher_confirm_timeout, 500)"
        )
        yield own


@pytest.fixture
def site(server, deploy, request):
    return deploy(server.create_vhost(re.sub(r"\W", "", request.node.name)), confirm_publish=True)


@contextmanager
def enforced_timeout(server, seconds):
    setting = "application:set_env(rabbit, consumer_timeout, {})"
    server.evaluate(setting.format(seconds * 1000))
    try:
        yield
    finally:
        server.evaluate(setting.format(1_800_000))


def with_arguments(arguments):
    return f"task_queues=[Queue('celery', queue_arguments={arguments!r})]"


def is_copied(server, site):
    return copies(server, site) and not unacknowledged(server, site)


def receipts(worker, task_id):
    return worker.output.count(f"{task_id}] received")


def send_within_limit(site, count, countdown):
    ids = []
    for number in range(count):
        ids.append(site.send("note", number, countdown=countdown))
        wait_for(lambda: site.depth() == 0)
    return ids


@pytest.mark.extended_cases("classic")
@KINDS
def test_a_timeout_returns_only_waiting_tasks(site, server, kind):
    """The second long task starts shortly before the timeout of the ETA task."""
    site.configure(f"task_default_queue_type={kind!r}", ASSUME.format(12))
    with enforced_timeout(server, 12):
        worker = site.worker("-c", "3", "-P", "threads")
        site.send("block", "long"), site.notes(1)
        before = consumer_tags(server, site)
        eta = site.send("note", "eta", countdown=3600)
        first = next(iter(before)).split("-")[1]
        wait_for(
            lambda: any(f"-{first}-" not in tag for tag in consumer_tags(server, site)),
            "a new channel",
        )
        site.send("block", "young"), site.notes(2)
        worker.wait_for("consumer_timeout of 12 s")
        wait_for(lambda: receipts(worker, eta) == 2)
        assert "Connection to broker lost" not in worker.output
        assert "may run twice" not in worker.output
        site.unblock()
        assert worker.stop() == 0
    assert sorted(site.notes()) == ["long", "long done", "young", "young done"]
    assert wait_for(site.depth) == 1
    assert own_queues(server, site, "taskmq.held") == []


def test_a_shorter_timeout_is_learned(site, server):
    site.send("block", "long")
    with enforced_timeout(server, 3):
        worker = site.worker("-c", "2")
        worker.wait_for("consumer_timeout of 3 s.*may run twice")
        wait_for(lambda: is_copied(server, site))
        site.send("note", "after")
        assert site.notes(2) == ["long", "after"]


def test_a_bad_consumer_timeout_is_named(site):
    site.configure(consumer_timeout="soon")
    with pytest.raises(ConfigError, match=r"consumer_timeout.*'soon'"):
        findings(site.app)


@pytest.mark.extended_cases("quorum")
@KINDS
def test_waiting_tasks_are_left_alone_while_the_timeout_is_only_assumed(site, kind):
    site.configure(f"task_default_queue_type={kind!r}", ASSUME.format(1))
    worker = site.worker()
    ids = send_within_limit(site, 5, countdown=3)
    assert sorted(site.notes(5)) == list("01234")
    assert {receipts(worker, task_id) for task_id in ids} == {1}


@pytest.mark.extended_cases("length", "ttl")
@pytest.mark.parametrize(
    ("arguments", "policy"),
    [
        ({"x-max-length": 2}, {}),
        ({"x-message-ttl": 1000}, {}),
        # A change of channel can cost one delivery. Renewing by requeues would cost three.
        ({"x-queue-type": "quorum", "x-delivery-limit": 1}, {}),
        ({"x-queue-type": "quorum", "x-consumer-timeout": 1000}, {"delivery-limit": 1}),
        ({"x-consumer-timeout": 1000}, {"max-length": 2, "message-ttl": 1000}),
    ],
    ids=["length", "ttl", "deliveries", "deliveries-policy", "length-and-ttl-policy"],
)
def test_waiting_tasks_are_renewed_without_exceeding_a_limit(site, server, arguments, policy):
    site.configure(with_arguments(arguments), ASSUME.format(1))
    worker = site.worker()
    if policy:
        set_policy(server, site, policy)
    ids = send_within_limit(site, 6, countdown=3600)
    wait_for(lambda: min(receipts(worker, each) for each in ids) >= 4, "three rounds for each task")


def test_auto_delete_queues_survive_a_change_of_channel(site):
    names = [f"all{number}" for number in range(8)]
    site.configure(f"task_queues=[Broadcast(name) for name in {names}]", ASSUME.format(1))
    worker = site.worker()
    for name in names:
        site.send("note", name, queue=name, countdown=3)
    assert sorted(site.notes(8)) == names
    assert "Connection to broker lost" not in worker.output


def test_renewal_ends_at_its_first_failure(site, server):
    site.configure(consumer_timeout=2)
    worker = site.worker()
    server.evaluate(
        f'rabbit_auth_backend_internal:set_permissions(<<"guest">>, <<"{vhost(site)}">>, '
        '<<".*">>, <<"^(?!amq.default)">>, <<".*">>, <<"tests">>)'
    )
    send = partial(site.send, "note", exchange="celery", routing_key="celery")
    ids = [send(name, countdown=3600) for name in "abc"]
    wait_for(lambda: sum(receipts(worker, each) for each in ids) > 3, "the first renewal")
    send("later", countdown=3), site.notes(1)
    assert sum(receipts(worker, each) for each in ids) == 4


@KINDS
def test_a_copy_counts_against_the_prefetch_limit(site, server, kind):
    site.configure(
        f"task_default_queue_type={kind!r}, worker_prefetch_multiplier=1", consumer_timeout=1.5
    )
    site.send("block", "long")
    busy = site.worker()
    wait_for(lambda: is_copied(server, site))
    site.send("note", "short")
    site.worker()
    assert site.notes(2) == ["long", "short"]
    assert "note[" not in busy.output


@KINDS
def test_a_paused_consumer_resumes_after_its_long_task(site, server, kind):
    site.configure(
        f"task_default_queue_type={kind!r}, worker_prefetch_multiplier=1", consumer_timeout=1.5
    )
    site.send("block", "long"), site.send("note", "short")
    site.worker()
    wait_for(lambda: is_copied(server, site))
    assert site.depth() == 1
    site.unblock()
    assert site.notes(3) == ["long", "long done", "short"]


def test_a_worker_warns_when_it_leaves_a_quorum_queue_without_a_consumer(site):
    site.configure(f"{QUORUM}, worker_prefetch_multiplier=1", consumer_timeout=1.5)
    site.send("block", "long"), site.send("note", "short")
    worker = site.worker()
    worker.wait_for("The quorum queue 'celery' has no consumer")
    assert site.depth() == 1


@pytest.mark.parametrize("kind", ["quorum", pytest.param("classic", marks=pytest.mark.extended)])
def test_the_backlog_behind_a_long_task_outlasts_an_expires_policy(site, server, kind):
    site.configure(f"task_default_queue_type={kind!r}", consumer_timeout=1.5)
    site.send("block", "long")
    site.worker()
    wait_for(lambda: is_copied(server, site))
    for name in "abc":
        site.send("note", name)
    if kind == "quorum":
        wait_for(lambda: site.depth() == 2)
        assert consumer_tags(server, site)
    else:
        set_policy(server, site, {"expires": 6000})
        time.sleep(8)  # the queue would expire
        assert site.depth() == 3
    site.unblock()
    assert site.notes(5) == ["long", "long done", "a", "b", "c"]


def test_a_queue_that_would_expire_keeps_its_consumer(site, server):
    settings = with_arguments({"x-expires": 60_000})
    site.configure(f"{settings}, worker_prefetch_multiplier=1", consumer_timeout=1.5)
    site.send("block", "long")
    site.worker()
    wait_for(lambda: is_copied(server, site))
    assert consumer_tags(server, site)


@pytest.mark.extended_cases("quorum")
@KINDS
def test_waiting_tasks_survive_a_restart_while_a_policy_keeps_their_queue_full(site, server, kind):
    site.configure(
        f"task_default_queue_type={kind!r}, worker_prefetch_multiplier=3", consumer_timeout=1.5
    )
    worker = site.worker()
    set_policy(server, site, {"max-length": 2, "overflow": "reject-publish"})
    site.send("block", "long"), site.notes(1)
    send_within_limit(site, 4, countdown=3)
    sent = 4
    with suppress(OperationalError, MessageNacked):
        while True:
            site.send("note", sent, retry=False)
            sent += 1
    wait_for(lambda: copies(server, site))
    worker.terminate()
    wait_for(lambda: not unacknowledged(server, site)), site.unblock()
    assert worker.exit_code() == 0
    assert own_queues(server, site, "taskmq.held") == []
    clear_policy(server, site)
    site.worker()
    assert set(site.notes(sent + 2)) == {"long", "long done", *map(str, range(sent))}


def test_a_killed_workers_running_task_returns_when_its_full_queue_has_room(site, server):
    site.configure(BOUNDED, consumer_timeout=9, confirm_publish=True)
    site.send("block", "long")
    worker = site.worker("-P", "threads")
    site.notes(1)
    wait_for(lambda: is_copied(server, site), "the copy")
    for number in range(3):
        site.send("note", number)
    worker.kill(), site.unblock()
    time.sleep(16)  # the copy expires, and is refused
    site.worker()
    assert sorted(site.notes(6)) == ["0", "1", "2", "long", "long", "long done"]


def test_an_interrupted_task_that_its_full_queue_refuses_is_logged_and_kept(site, server):
    site.configure(BOUNDED, consumer_timeout=1.5)
    site.send("block", "long")
    worker = site.worker()
    wait_for(lambda: is_copied(server, site))
    for number in range(3):
        site.send("note", number)
    worker.stop(signal.SIGQUIT), site.unblock()
    assert "Cannot return the interrupted task" in worker.output
    site.worker()
    assert sorted(site.notes(6)) == ["0", "1", "2", "long", "long", "long done"]


COPY_ARRIVES_AT_SHUTDOWN = """
from taskmq_celery.wire.broker.drivers.rabbitmq.driver import RabbitMQDriver
from taskmq_celery.wire.broker.drivers.rabbitmq.holding import HoldingQueues

renew, take_copies, leave = HoldingQueues.renew, HoldingQueues.take_copies, RabbitMQDriver.leave

def renew_once(self, queue, due):
    if self.arrived:
        print("the copy has arrived")
    elif not self._awaited:
        renew(self, queue, due)

def leave_with_the_copy(self):
    HoldingQueues.take_copies = take_copies
    leave(self)

HoldingQueues.renew, HoldingQueues.take_copies = renew_once, lambda self: {}
RabbitMQDriver.leave = leave_with_the_copy
"""


def test_a_stopping_worker_discards_a_late_copy_of_a_finished_task(site, server):
    """The copy would expire into the task's queue, and run again."""
    site.configure("task_acks_late=True", COPY_ARRIVES_AT_SHUTDOWN, consumer_timeout=1.5)
    site.send("block", "long")
    worker = site.worker("-P", "threads")
    worker.wait_for_output("the copy has arrived")
    site.unblock()
    assert worker.stop() == 0
    assert site.notes() == ["long", "long done"]
    assert (own_queues(server, site, "taskmq.held"), site.depth()) == ([], 0)


def test_a_deleted_holding_queue_is_replaced_without_disturbing_the_task(site, server):
    site.configure("task_acks_late=True", consumer_timeout=1.5)
    site.send("block", "long")
    worker = site.worker()
    wait_for(lambda: is_copied(server, site))
    (name,) = own_queues(server, site, "taskmq.held")
    with Connection(site.url) as connection:
        connection.default_channel.queue_delete(name)
    worker.wait_for("Cannot renew the messages")
    wait_for(lambda: copies(server, site), "a copy in a new queue")
    site.unblock()
    assert worker.stop() == 0
    assert site.notes() == ["long", "long done"]
    assert "Connection to broker lost" not in worker.output


def test_a_holding_queue_that_cannot_be_read_is_not_used(site, server):
    server.evaluate(
        f'rabbit_auth_backend_internal:set_permissions(<<"guest">>, <<"{vhost(site)}">>, '
        '<<".*">>, <<".*">>, <<"^(?!taskmq.held)">>, <<"tests">>)'
    )
    site.configure(consumer_timeout=1.5)
    site.send("block", "long")
    worker = site.worker()
    worker.wait_for("Cannot renew the messages"), worker.wait_for("acknowledged while it runs")
    site.unblock(), site.send("note", "after")
    assert site.notes(3) == ["long", "long done", "after"]


def cancel_consumers(server, site):
    """What RabbitMQ 4.3 sends when a consumer timeout expires."""
    server.evaluate(
        "[begin {resource, _, _, Name} = proplists:get_value(queue_name, C), "
        "Channel = proplists:get_value(channel_pid, C), "
        "Tag = proplists:get_value(consumer_tag, C), "
        "rabbit_channel:send_command(Channel, {'basic.cancel', Tag, true}) end "
        f'|| C <- rabbit_amqqueue:consumers_all(<<"{vhost(site)}">>), '
        'element(4, proplists:get_value(queue_name, C)) == <<"celery">>]'
    )


@pytest.fixture
def claims_to_be_4_3(server):
    setting = "application:set_env(rabbit, server_properties, {})"
    server.evaluate(setting.format('[{version, "4.3.0"}]'))
    yield
    server.evaluate(setting.format("[]"))


@pytest.mark.usefixtures("claims_to_be_4_3")
def test_the_timeout_is_learned_from_cancellations_at_the_same_age(site, server):
    site.configure(QUORUM)
    site.send("block", "long")
    worker = site.worker("-c", "2")
    for turn in (1, 2):
        site.send("note", turn), site.notes(turn + 1)
        assert "consumer_timeout" not in worker.output
        before = consumer_tags(server, site)
        time.sleep(1.1)  # the age of the message is the estimate
        cancel_consumers(server, site)
        wait_for(lambda old=before: consumer_tags(server, site) - old, "a new consumer")
    worker.wait_for("after its consumer_timeout of")
    site.unblock(), site.send("note", "last")
    assert sorted(site.notes(5)) == ["1", "2", "last", "long", "long done"]
    assert "Connection to broker lost" not in worker.output
