"""``step`` and ``sleep``, and how they meet retries, crashes, deploys and dead letters."""

import asyncio
import dataclasses
import datetime

import pytest

from taskmq import App, Config, RemoteError, Retry, StepError, current_task
from taskmq.errors import TransportUnavailable
from taskmq.plugins import open_transport
from taskmq.steps import journal
from taskmq.testing import FakeClock, TransportWrapper, worker_for
from taskmq.transport import Reservation


@dataclasses.dataclass
class Receipt:
    cents: int


@pytest.mark.cell("steps", "retries")
def test_a_retry_skips_finished_steps_and_repeats_the_failed_one_with_its_key(app, worker, effects):
    def flaky():
        effects.add(current_task().step_key)
        if current_task().attempt == 1:
            raise OSError

    @app.task(retry=Retry(max_attempts=2))
    def task():
        first = [current_task().step("each", effects.add, number) for number in range(2)]
        current_task().step("flaky", flaky)
        return first

    job = task.delay()
    worker.advance(3600)
    assert job.get(0) == [0, 1]
    assert effects == [0, 1, effects[2], effects[2]]


def test_a_value_has_the_same_type_in_every_run(app, worker, effects):
    def charge() -> Receipt:
        return Receipt(5)

    @app.task
    def task():
        ctx = current_task()
        effects.add((ctx.step("typed", charge), ctx.step("plain", lambda: (1, 2))))
        ctx.sleep("pause", 1)

    task.delay()
    worker.advance(1)
    assert effects[0] == effects[1]
    assert effects[0][0] == Receipt(5)


@pytest.mark.parametrize("duration", [90, "1m 30s", datetime.timedelta(seconds=90)])
@pytest.mark.cell("steps", "expiry")
def test_a_sleep_costs_no_attempt_and_outlasts_the_expiry(app, worker, duration):
    @app.task(expires=10, timeout=5, retry=Retry(max_attempts=1))
    def task():
        current_task().sleep("nap", duration)
        return current_task().attempt

    job = task.delay()
    worker.advance(89)
    assert [(step.kind, step.name) for step in job.steps.waiting] == [("sleep", "nap")]
    worker.advance(1)
    assert job.get(0) == 1


def test_run_now_ends_a_sleep(app, worker):
    job = app.task(name="nap")(lambda: current_task().sleep("nap", "1w")).delay()
    worker.run_until_idle()
    assert job.run_now()
    worker.run_until_idle()
    assert (job.state, job.run_now()) == ("SUCCEEDED", False)


@pytest.mark.parametrize("then", ["return", "raise", "step"])
def test_a_caught_suspension_still_suspends(app, worker, effects, then):
    @app.task
    def task():
        try:
            current_task().sleep("nap", 60)
        except BaseException as error:
            if then == "raise":
                raise ValueError from error
            if then == "step":
                current_task().step("too early", effects.add, "ran")
            return "early"
        return "slept"

    job = task.delay()
    worker.advance(60)
    assert (job.get(0), effects) == ("slept", [])


def test_a_new_version_may_add_remove_and_reorder_steps(app, worker, effects):
    names = ["a", "removed", "b"]

    @app.task
    def task():
        ctx = current_task()
        values = [ctx.step(name, effects.add, name) for name in names]
        ctx.sleep("deploy", 60)
        return values

    job = task.delay()
    worker.run_until_idle()
    names[:] = ["b", "added", "a"]
    worker.advance(60)
    assert (job.get(0), effects) == (names, ["a", "removed", "b", "added"])


@pytest.mark.cell("steps", "replay")
def test_a_replay_keeps_steps_or_drops_them_from_a_named_one(app, worker, effects):
    @app.task
    def task():
        for name in "abc":
            current_task().step(name, effects.add, name)
        raise ValueError

    job = task.delay()
    for options in ({}, {"from_step": "b"}):
        worker.run_until_idle()
        app.dead_letters.replay(job.id, **options)
    worker.run_until_idle()
    assert effects == list("abcbc")
    with pytest.raises(StepError, match="has recorded no step 'z'"):
        app.dead_letters.replay(job.id, from_step="z")
    assert job.state == "FAILED"


def test_a_worker_that_lost_its_lease_runs_no_further_step(app, worker, effects):
    def be_overtaken():
        app._runtime.clock.advance(app.config.lease + 1)
        app.transport.reserve(Reservation(queues={"default": 1}, worker="new", lease=9e9, limit=1))

    @app.task
    def task():
        current_task().step("first", effects.add, "first")
        be_overtaken()
        current_task().step("second", effects.add, "second")

    job = task.delay()
    worker.run_until_idle()
    assert (effects, job.record.worker) == (["first"], "new")


def test_a_step_is_not_repeated_for_a_short_outage(effects):
    class Flaky(TransportWrapper):
        failures = 2

        def around(self, operation, call):
            if operation == "checkpoint" and self.failures:
                self.failures -= 1
                raise TransportUnavailable("outage")
            return call()

    app = App(Config(), transport=Flaky(open_transport("memory://")))
    job = app.task(name="task")(lambda: current_task().step("a", effects.add, 1)).delay()
    with worker_for(app) as worker:
        worker.run_until_idle()
    assert (job.get(0), effects) == (1, [1])


@pytest.mark.parametrize("config", [{"restart_after_steps": True}])
def test_the_test_mode_exposes_code_outside_steps(app, worker, effects):
    @app.task
    def task():
        effects.add("outside")
        return [current_task().step(name, effects.add, name) for name in "ab"]

    job = task.delay()
    worker.run_until_idle()
    assert (job.get(0), effects) == (["a", "b"], ["outside", "a", "outside", "b", "outside"])


def test_large_values_are_offloaded(tmp_path):
    app = App(
        Config(transport="memory://", payload_store=f"file://{tmp_path}", offload_above=100),
        clock=FakeClock(),
    )

    @app.task
    def task():
        value = current_task().step("big", lambda: "x" * 5_000_000)
        current_task().sleep("nap", 1)
        return len(value)

    with worker_for(app) as worker:
        job = task.delay()
        worker.advance(1)
    assert job.get(0) == 5_000_000
    assert len(job.steps.steps[0].value.data) < 300


async def coroutine():
    return 1


@pytest.mark.parametrize(
    ("body", "error"),
    [
        (lambda ctx: ctx.step("a", ctx.step, "b", int), "'b' is inside the step 'a'"),
        (lambda ctx: ctx.step("a", 5), "needs a function and its arguments"),
        (lambda ctx: ctx.step("", int), "name must be printable text"),
        (lambda ctx: ctx.step("a", coroutine), "write await ctx.astep"),
        (lambda ctx: ctx.step("a", object), "cannot store the value of step 'a'"),
        (lambda ctx: ctx.step("a", lambda: "x" * 5_000_000), "step 'a' is .* over the limit"),
        (lambda ctx: ctx.sleep("a", "soon"), "sleep 'a' needs seconds"),
        (lambda ctx: ctx.sleep("a", float("nan")), "sleep 'a' needs seconds"),
        (lambda ctx: ctx.wait_for([]), "needs the name of a signal"),
        (lambda ctx: ctx.run("a", print), "run 'a' needs calls"),
        (
            lambda ctx: list(ctx.iterate("a", [1], cursor=int, state={})),
            "needs a function that takes",
        ),
        (lambda ctx: [ctx.step("a", int) for _ in range(4)], "over the limit of 3 steps"),
    ],
)
def test_misuse_fails_the_job_with_a_clear_error(app, worker, monkeypatch, body, error):
    monkeypatch.setattr(journal, "MAX_STEPS", 3)
    job = app.task(name="task")(lambda: body(current_task())).delay()
    worker.run_until_idle()
    with pytest.raises(RemoteError, match=error):
        job.get(0)


def test_concurrent_async_steps_finish_before_a_sleep_suspends(app, effects):
    async def slow(value):
        await asyncio.sleep(0.02)
        return effects.add(value)

    async def branch(ctx):
        return [await ctx.astep("one", slow, 1), await ctx.astep("two", effects.add, 2)]

    @app.task
    async def task():
        ctx = current_task()
        found = await asyncio.gather(ctx.asleep("long", 60), ctx.asleep("short", 30), branch(ctx))
        return found[2]

    job = task.delay()
    with worker_for(app, pool="asyncio") as worker:
        worker.run_until_idle()
        assert effects == [1, 2]
        worker.advance(60)
    assert (job.get(0), effects) == ([1, 2], [1, 2])


@pytest.mark.parametrize("config", [{"max_message_bytes": 2000}])
@pytest.mark.parametrize(
    ("value", "error"),
    [(object(), "cannot store"), ("x" * 3000, "over the limit")],
    ids=["type", "size"],
)
def test_a_value_that_cannot_be_stored_is_not_retried(worker, retried, effects, value, error):
    job = retried(lambda: current_task().step("charge", effects.add, value))
    worker.run_until_idle()
    with pytest.raises(RemoteError, match=error):
        job.get(0)
    assert (len(effects), job.record.dead_reason) == (1, "unencodable_step")


def test_a_step_may_return_job_handles(app, worker, effects):
    mail = app.task(name="mail")(lambda number: effects.add(number))

    @app.task
    def task():
        ctx = current_task()
        one = ctx.step("one", mail.delay, 1)
        many = ctx.step("many", lambda: {"jobs": mail.submit_many([(2,), (3,)]), "size": 2})
        ctx.sleep("then", 60)
        return [job.get(0) for job in (one, *many["jobs"])], many["size"]

    job = task.delay()
    worker.advance(60)
    assert (job.get(0), sorted(effects)) == ([[1, 2, 3], 2], [1, 2, 3])


def test_the_handle_of_another_store_is_refused(app, worker, tmp_path):
    with App(Config(transport=f"sqlite:///{tmp_path}/other.db")) as other:
        job = app.task(name="task")(lambda: current_task().step("far", other.result, "7")).delay()
        worker.run_until_idle()
    assert job.record.dead_reason == "unencodable_step"
