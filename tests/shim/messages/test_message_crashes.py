"""A canvas in messages ends correctly when a process dies or a task never finishes."""

import pytest
from tests import services


@pytest.mark.parametrize(("broker", "backend"), [("redis", "redis"), ("rabbitmq", "django-db")])
def test_crashes_neither_stall_a_chord_nor_fire_it_early(deploy, tmp_path, broker, backend):
    deployment = deploy(broker, backend, taskmq_wire="celery", result_chord_join_timeout=1)
    deployment.worker("-c", "2")
    actual, expected = deployment.ask("""
        def canvas(first=None, last=None, body=None):
            header = [add.s(1).set(task_id=first), add.s(2), add.s(3).set(task_id=last)]
            return lambda: echo.s(0) | chord(header, echo.s().set(task_id=body))

        show(compare({
            "part counted, not acknowledged": (canvas(first="crash-after-part"), [1, 2, 3]),
            "header half published": (canvas(last="crash-before-part"), [1, 2, 3]),
            "body not published": (canvas(body="crash-before-body"), [1, 2, 3]),
        }))
    """)
    assert actual == expected
    assert len(list(tmp_path.glob("crash-*"))) == 3


def test_a_part_that_cannot_be_counted_is_requeued(deploy, start_service):
    deployment = deploy("rabbitmq", start_service(services.Redis).url)
    deployment.worker()
    code = "show(outcome(chord([fill_backend_until_redelivered.s()], echo.s()).delay()))"
    assert deployment.ask(code) == [True]


def test_tasks_that_end_outside_the_tracer_end_their_canvas(deploy):
    deployment = deploy("rabbitmq", "redis")
    deployment.worker("-c", "2")
    actual, expected, told = deployment.ask("""
        grows = grow.s(1).set(task_id="crash-after-adding")
        hangs = hang.s().set(task_id="hangs").on_error(echo.s().set(task_id="errback"))
        revokes = revoke.s("revoked") | echo.s().set(task_id="revoked")
        outcomes = compare({
            "added once": (lambda: chord([grows, echo.s(2)], echo.s()), [1, 2, 10]),
            "time limit": (lambda: hangs | echo.s(), "TimeLimitExceeded"),
            "time limit in chord": (lambda: chord([hang.s(), echo.s(1)], echo.s()), "ChordError"),
            "lost child": (lambda: chord([die.s(), echo.s(1)], echo.s()), "ChordError"),
            "expired": (lambda: echo.s(1).set(expires=0) | echo.s(), "TaskRevokedError"),
            "revoked": (lambda: revokes | echo.s(), "TaskRevokedError"),
        })
        show([*outcomes, outcome(app.AsyncResult("errback"))])
    """)
    assert actual == expected
    assert told == "hangs"


def test_revoke_keeps_the_stored_state_of_a_task_on_a_celery_worker(deploy):
    states = deploy("redis", "redis").ask("""
        app.backend.mark_as_started("running")
        app.control.revoke(["running", "queued"])
        show([app.backend.get_state("running"), app.backend.get_state("queued")])
    """)
    assert states == ["STARTED", "REVOKED"]
