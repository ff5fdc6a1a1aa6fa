"""``run``: child jobs."""

import datetime

import pytest

from taskmq import RemoteError, current_task
from taskmq.errors import JobRevoked
from taskmq.records import JobFilter

pytestmark = pytest.mark.rotate("config")


@pytest.fixture(params=["memory", "sqlite", "redis", "redis_without_lua", "postgres"])
def config(request, tmp_path):
    urls = {"memory": "memory://", "sqlite": f"sqlite:///{tmp_path}/jobs.db"}
    return {"transport": urls.get(request.param) or request.getfixturevalue(f"{request.param}_url")}


@pytest.fixture
def day(app, effects):
    @app.task(name="day", store_result=False, result_ttl=0)
    def day(number: int) -> datetime.date:
        return datetime.date(2030, 1, effects.add(number))

    return day


def unfinished(app):
    return [job.task for job in app.transport.find(JobFilter()) if job.finished_at is None]


def test_children_run_once_on_the_parents_only_slot(app, worker, day, effects):
    @app.task
    def parent():
        ctx = current_task()
        one, several = ctx.run("one", day.call(1)), ctx.run("several", day.call(2), day.call(3))
        ctx.sleep("until the children are deleted", 86_400)
        return [each.day for each in [one, *several, *ctx.run("none", [])]]

    job = parent.delay()
    worker.advance(86_400)
    assert (job.get(0), effects, unfinished(app)) == ([1, 2, 3], [1, 2, 3], [])


def test_a_failed_child_raises_in_the_parent_after_its_siblings(app, async_worker, day, effects):
    @app.task
    async def parent():
        try:
            return await current_task().arun("days", [day.call(99), day.call(1)])
        except RemoteError as error:
            return error.type

    job = parent.delay()
    async_worker.run_until_idle()
    assert (job.get(0), effects) == ("builtins.ValueError", [99, 1])


@pytest.mark.parametrize("through", ["handle", "store"])
@pytest.mark.cell("steps", "revocation")
def test_revoking_ends_the_parent_its_children_and_theirs(app, worker, through):
    @app.task(name="nest")
    def nest(depth):
        ctx = current_task()
        return ctx.run("child", nest.call(depth - 1)) if depth else ctx.sleep("long", "1d")

    job = nest.delay(2)
    worker.run_until_idle()
    assert job.revoke() if through == "handle" else app.transport.revoke([job.id])[0]
    worker.run_until_idle()
    assert [each.state for each in worker.jobs("nest")] == ["REVOKED"] * 3
    assert unfinished(app) == []


def test_a_revoked_child_ends_the_wait(app, worker, day):
    @app.task
    def parent():
        try:
            return current_task().run("later", day.call(1).options(eta=60))
        except JobRevoked:
            return "revoked"

    job = parent.delay()
    worker.run_until_idle()
    app.result(job.steps.waiting[0].children[0]).revoke()
    worker.run_until_idle()
    assert job.get(0) == "revoked"


def test_children_are_started_again_if_the_first_submit_failed(app, worker, day, monkeypatch):
    def fail_once(sealed):
        monkeypatch.undo()
        raise OSError

    job = app.task(name="parent", retry="default")(
        lambda: current_task().run("one", day.call(1)).day
    ).delay()
    monkeypatch.setattr(app.transport, "enqueue", fail_once)
    worker.advance(3600)
    assert (job.get(0), job.record.attempt) == (1, 2)


@pytest.mark.parametrize("config", [{}])
@pytest.mark.parametrize(("first", "later"), [([1, 2], []), ([1], [2, 3]), ([], [1])])
def test_the_record_decides_and_not_the_later_arguments(app, worker, day, effects, first, later):
    def pending():
        yield from first if current_task().deliveries == 1 else later

    @app.task
    def parent():
        days = current_task().run("days", (day.call(number) for number in pending()))
        current_task().sleep("then", 1)
        return [each.day for each in days]

    job = parent.delay()
    worker.advance(1)
    assert (job.get(0), sorted(effects)) == (first, first)
