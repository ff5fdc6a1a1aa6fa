"""Backends with a plain counter, such as memcached, under duplicate deliveries."""

from celery import Celery, uuid
from celery._bridge.execution.context import Context
from celery._bridge.execution.outcomes import record_success
from taskmq_celery.execution.request_state import FROM_MESSAGE


def test_duplicates_neither_fire_the_body_early_nor_fail_it(redis_url, redis_server):
    with Celery(broker=redis_url, backend="cache+memory://", set_as_current=False) as app:
        group_id, first, second = uuid(), uuid(), uuid()
        body = app.signature("body", task_id=uuid())
        app.backend.apply_chord((group_id, [app.AsyncResult(first), app.AsyncResult(second)]), body)
        sent = []
        for part in (first, first, first, second, first):
            request = Context({FROM_MESSAGE: True}, id=part, group=group_id, chord=body)
            record_success(app.backend, request, part, 1, store=True)
            sent.append(int(redis_server.cli("LLEN", "celery")))
        assert sent == [0, 0, 0, 1, 1]
        assert app.backend.get_state(body.id) == "PENDING"
