"""``iterate``. `tests/faults` covers it at shutdown and after a kill."""

import pytest

from taskmq import Retry, current_task
from taskmq.steps.position import SAVE_INTERVAL


def after(last):
    return range(0 if last is None else last + 1, 5)


async def async_after(last):
    for number in after(last):
        yield number


def fail_once_at(failing, number):
    if number == failing and current_task().attempt == 1:
        raise OSError


@pytest.mark.parametrize(("source", "cursor"), [(after, int), (range(5), None)])
def test_an_error_saves_the_cursor_and_a_finished_loop_is_skipped(
    app, worker, effects, source, cursor
):
    @app.task(retry=Retry(max_attempts=2))
    def task():
        for number in current_task().iterate("rows", source, cursor=cursor):
            fail_once_at(3, effects.add(number))
        current_task().sleep("then", 60)

    job = task.delay()
    worker.advance(3600)
    assert (job.state, effects) == ("SUCCEEDED", [0, 1, 2, 3, 3, 4])


@pytest.mark.parametrize(("source", "cursor"), [(async_after, int), (range(5), None)])
def test_async_iteration_resumes_too(app, async_worker, effects, source, cursor):
    @app.task(retry=Retry(max_attempts=2))
    async def task():
        async for number in current_task().aiterate("rows", source, cursor=cursor):
            fail_once_at(3, effects.add(number))

    task.delay()
    async_worker.advance(3600)
    assert effects == [0, 1, 2, 3, 3, 4]


def test_the_cursor_is_saved_every_few_seconds(app, worker, effects):
    @app.task
    def task():
        ctx = current_task()
        for _ in ctx.iterate("rows", after, cursor=int):
            effects.add([step.count for step in app.result(ctx.id).steps.steps])
            app.clock.advance(SAVE_INTERVAL / 2)

    task.delay()
    worker.run_until_idle()
    assert effects == [[], [], [2], [2], [4]]


@pytest.mark.parametrize("config", [{}, {"restart_after_steps": True}])
def test_steps_and_waits_inside_a_loop_belong_to_their_item(app, worker, effects):
    @app.task
    def task():
        ctx = current_task()
        for shop in ctx.iterate("shops", "ab"):
            for number in ctx.iterate("rows", range(2)):
                value = ctx.step("load", str.format, "{}{}", shop, number)
                ctx.step("send", effects.add, (value, ctx.wait_for("go")))
                ctx.sleep("pause", 10)

    job = task.delay()
    for number in range(4):
        job.signal("go", number)
    worker.advance(40)
    assert effects == [("a0", 0), ("a1", 1), ("b0", 2), ("b1", 3)]
    assert (job.state, [step.name for step in job.steps.steps]) == ("SUCCEEDED", ["shops"])


def test_a_step_after_a_break_does_not_belong_to_the_last_item(app, async_worker, effects):
    rows = [1, 2]

    @app.task
    async def task():
        ctx = current_task()
        async for number in ctx.aiterate("rows", lambda last: rows, cursor=int):
            if number == 2:
                break
        await ctx.astep("report", effects.add, "once")
        rows.clear()
        await ctx.asleep("then", 1)

    job = task.delay()
    async_worker.advance(1)
    assert (job.state, effects) == ("SUCCEEDED", ["once"])
