"""``rpc://`` replies."""

from unittest.mock import Mock

import pytest
from tests.services import Proxy

from celery import Celery
from celery.backends import replies


@pytest.mark.parametrize("broker", ["redis", "rabbitmq"])
def test_every_update_arrives_in_order_over_a_slow_network(deploy, request, broker):
    deployment = deploy(broker, "rpc")
    deployment.worker()
    with Proxy(request.getfixturevalue(f"{broker}_server")) as proxy:
        proxy.delay(0.005)
        first, second = deployment.ask(f"""
            app.conf.broker_url = {proxy.through(request.getfixturevalue(f"{broker}_url"))!r}

            def updates():
                seen = []
                count.delay(30).get(timeout=60, on_message=seen.append)
                return [meta["result"] for meta in seen]

            show([updates(), updates()])
        """)
        assert proxy.accepted
    assert first == second == [*range(30), "done"]


def test_a_stalled_consumer_does_not_hide_a_reply(redis_url, monkeypatch):
    monkeypatch.setattr("kombu.Connection.drain_events", Mock(side_effect=TimeoutError))
    monkeypatch.setattr(replies, "STALL_TIMEOUT", 0)
    reply = {"task_id": "a", "status": "SUCCESS"}
    with Celery(broker=redis_url, backend="rpc://") as app:
        inbox = replies.inbox_for(app.backend)
        inbox.wait(0)
        with app.producer_or_acquire() as producer:
            producer.publish(reply, routing_key=app.backend.oid)
        inbox.fetch()
        inbox.close()
    assert inbox.latest("a") == reply


def test_replies_arrive_on_rabbitmq(deploy):
    deployment = deploy("rabbitmq", "rpc")
    deployment.worker()
    (actual, expected), states, again, elsewhere = deployment.ask("""
        from concurrent.futures import ThreadPoolExecutor
        from multiprocessing import get_context

        def call(value):
            return outcome(echo.delay(value))

        seen, result = [], progress.delay()
        result.get(timeout=60, on_message=lambda meta: seen.append(meta["status"]))
        with get_context("fork").Pool(2) as children, ThreadPoolExecutor(2) as threads:
            elsewhere = [*children.map(call, range(4)), *threads.map(call, range(4))]
        outcomes = compare(WITHOUT_CHORDS)
        show([outcomes, seen, app.AsyncResult(result.id).result, elsewhere])
    """)
    assert actual == expected
    assert states == ["PROGRESS", "SUCCESS"]
    assert again == 2
    assert elsewhere == [0, 1, 2, 3] * 2


def test_on_redis_only_progress_is_sent_to_a_shim_caller(deploy, redis_server):
    deployment = deploy("redis", "rpc")
    deployment.worker()
    queue, states, task_id = deployment.ask("""
        seen = []
        progress.delay().get(timeout=60, on_message=lambda meta: seen.append(meta["status"]))
        app.backend.close()
        show([app.thread_oid, seen, echo.delay(5).id])
    """)
    assert states == ["PROGRESS", "SUCCESS"]
    assert deployment.ask(f"show(outcome(app.AsyncResult({task_id!r})))") == 5
    assert int(redis_server.cli("LLEN", queue)) == 0


def test_on_redis_any_process_reads_results_and_saved_groups(deploy):
    deployment = deploy("redis", "rpc", taskmq_wire="celery")
    deployment.worker()
    group_id = deployment.ask("""
        result = group(progress.s(), retried.s(3), become.s(echo.s(4))).delay()
        show(result.save().id)
    """)
    for _ in range(2):
        assert deployment.ask(f"show(outcome(app.GroupResult.restore({group_id!r})))") == [2, 3, 4]
