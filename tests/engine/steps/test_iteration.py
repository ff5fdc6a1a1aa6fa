"""``iterate``. `tests/faults` covers it at shutdown and after a kill."""

import dataclasses
import datetime
import uuid
from decimal import Decimal

import pytest

from taskmq import RemoteError, Retry, current_task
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
        for number in current_task().iterate("rows", source, cursor=cursor, state={}):
            fail_once_at(3, effects.add(number))
        current_task().sleep("then", 60)

    job = task.delay()
    worker.advance(3600)
    assert (job.state, effects) == ("SUCCEEDED", [0, 1, 2, 3, 3, 4])


@pytest.mark.parametrize(("source", "cursor"), [(async_after, int), (range(5), None)])
def test_async_iteration_resumes_too(app, async_worker, effects, source, cursor):
    @app.task(retry=Retry(max_attempts=2))
    async def task():
        async for number in current_task().aiterate("rows", source, cursor=cursor, state={}):
            fail_once_at(3, effects.add(number))

    task.delay()
    async_worker.advance(3600)
    assert effects == [0, 1, 2, 3, 3, 4]


def test_the_cursor_is_saved_every_few_seconds(app, worker, effects):
    @app.task
    def task():
        ctx = current_task()
        for _ in ctx.iterate("rows", after, cursor=int, state={}):
            effects.add([step.count for step in app.result(ctx.id).steps.steps])
            app._runtime.clock.advance(SAVE_INTERVAL / 2)

    task.delay()
    worker.run_until_idle()
    assert effects == [[], [], [2], [2], [4]]


@pytest.mark.parametrize("config", [{}, {"restart_after_steps": True}])
def test_steps_and_waits_inside_a_loop_belong_to_their_item(app, worker, effects):
    @app.task
    def task():
        ctx = current_task()
        for shop in ctx.iterate("shops", "ab", state={}):
            for number in ctx.iterate("rows", range(2), state={}):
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
        async for number in ctx.aiterate("rows", lambda last: rows, cursor=int, state={}):
            if number == 2:
                break
        await ctx.astep("report", effects.add, "once")
        rows.clear()
        await ctx.asleep("then", 1)

    job = task.delay()
    async_worker.advance(1)
    assert (job.state, effects) == ("SUCCEEDED", ["once"])


@dataclasses.dataclass
class Row:
    """Named as the row classes of database libraries are."""

    id: int
    is_sent: bool = False


@pytest.mark.parametrize("sent_first", [1, 3])
def test_a_list_that_has_lost_its_finished_items_fails_the_job(worker, retried, sent_first):
    mails = [Row(number) for number in range(5)]

    def task():
        for mail in current_task().iterate("mails", [m for m in mails if not m.is_sent], state={}):
            fail_once_at(sent_first, mail.id)
            mail.is_sent = True

    job = retried(task)
    worker.run_until_idle()
    with pytest.raises(RemoteError, match="has other items than when it was interrupted"):
        job.get(0)
    assert (job.record.attempt, job.record.dead_reason) == (2, "sequence_changed")
    job.app.dead_letters.replay(job.id, from_step="mails")
    worker.run_until_idle()
    assert all(mail.is_sent for mail in mails)


def test_the_first_item_does_not_leave_its_steps_to_another(worker, retried, effects):
    mails = [1, 2]

    def task():
        for mail in current_task().iterate("mails", list(mails), state={}):
            current_task().step("send", mails.remove, mail)
            fail_once_at(1, mail)

    job = retried(task)
    worker.run_until_idle()
    assert job.record.dead_reason == "sequence_changed"


@pytest.mark.parametrize(
    "row", [tuple, lambda pair: Row(*pair), lambda pair: {"id": pair[0], "sent": pair[1]}]
)
@pytest.mark.parametrize("config", [{}, {"restart_after_steps": True}])
def test_items_that_the_loop_has_changed_are_the_same_items(worker, retried, effects, row):
    def task():
        rows = [row((number, number in effects)) for number in range(5)]
        for item in current_task().iterate("rows", rows, state={}):
            number = rows.index(item)
            fail_once_at(3, number)
            effects.add(number)

    job = retried(task)
    worker.run_until_idle()
    assert (job.state, effects) == ("SUCCEEDED", [0, 1, 2, 3, 4])


def test_a_corrected_item_lets_the_job_go_on(worker, retried, effects):
    def task():
        rows = ["1", "two" if current_task().attempt == 1 else "2", "3"]
        for row in current_task().iterate("rows", rows, state={}):
            effects.add(current_task().step("parse", int, row))

    retried(task)
    worker.run_until_idle()
    assert effects == [1, 2, 3]


@pytest.mark.parametrize("config", [{}, {"serializer": "json"}, {"serializer": "typed"}])
@pytest.mark.parametrize(
    "mark",
    [
        datetime.datetime(2030, 1, 2, 3, 4, 5, 6, tzinfo=datetime.timezone.utc),
        (datetime.date(2030, 1, 2), uuid.UUID(int=7), None),
        {"price": Decimal("1.10"), "path": [b"\xff", datetime.timedelta(days=1)]},
    ],
    ids=["datetime", "tuple", "dict"],
)
def test_a_cursor_keeps_its_type(worker, retried, effects, mark):
    def source(last):
        return [] if effects.add(last) else [1, 2]

    def task():
        for number in current_task().iterate("rows", source, cursor=lambda _: mark, state={}):
            current_task().step("inside", abs, number)
            fail_once_at(2, number)

    retried(task)
    worker.run_until_idle()
    assert effects == [None, mark]


@pytest.mark.parametrize(("source", "cursor"), [(after, int), (range(5), None)])
def test_chunks_are_lists_and_resume_whole(worker, retried, effects, source, cursor):
    def task():
        for chunk in current_task().iterate("rows", source, cursor=cursor, chunks=2, state={}):
            fail_once_at([2, 3], effects.add(chunk))

    retried(task)
    worker.run_until_idle()
    assert effects == [[0, 1], [2, 3], [2, 3], [4]]


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"state": []}, "state must be a dict"),
        ({"chunks": 0}, "chunks must be a positive"),
        ({"session": object()}, "is for a SQLAlchemy"),
    ],
)
def test_bad_options_are_named(app, worker, options, error):
    job = app.task(name="bad")(
        lambda: list(current_task().iterate("rows", [1], **{"state": {}, **options}))
    ).delay()
    worker.run_until_idle()
    with pytest.raises(RemoteError, match=error):
        job.get(0)
