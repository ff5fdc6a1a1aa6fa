"""The steps that a canvas becomes: what Celery workers rely on."""

import pytest

from celery import chain, chord, group, signature
from celery.canvas.message_form import message_steps


def test_an_unstarted_chord_names_its_header_and_repeats_nothing(app):
    first, part, body, last = (signature(name, app=app) for name in "abcd")
    canvas = chain(first, group(part, part), body, last)
    result = canvas.freeze()
    steps = message_steps(app, canvas)
    assert [step["task"] for step in steps] == ["d", "celery.chord", "a"]
    assert steps[1]["options"] == {"task_id": result.parent.parent.id}
    assert [set(member["options"]) for member in steps[1]["kwargs"]["header"]] == [{"task_id"}] * 2


def test_a_fan_out_in_a_header_ends_in_a_task_after_its_own_chord(app):
    task = signature("a", app=app, queue="reports")
    canvas = chord([task | group(task, task)], task.clone())
    canvas.freeze()
    (outer,) = message_steps(app, canvas)
    _, inner, last = outer["kwargs"]["header"][0]["kwargs"]["tasks"]
    for collector in (inner["kwargs"]["body"], last):
        assert collector["task"] == "celery.accumulate"
        assert collector["options"]["queue"] == "reports"
    assert message_steps(app, canvas) == [outer]  # the same ids after a redelivery


@pytest.mark.usefixtures("as_celery_5_7")
def test_a_failed_header_calls_errbacks_nested_in_a_group_body(app):
    called = []

    @app.task(shared=False)
    def errback(request, exc, traceback):
        called.append(exc)

    task, error = signature("a", app=app), ValueError("no")
    body = group([chord([task], (task | task).on_error(errback.s()))], app=app)
    app.backend.chord_error_from_stack(body, error)
    assert called == [error]
