"""A signal is checked against its wait, and an answer belongs to one wait."""

import asyncio
import datetime
import enum
from dataclasses import dataclass
from typing import Literal

import pydantic
import pytest

from taskmq import JobState, current_task
from taskmq.cli.main import main
from taskmq.client import signals
from taskmq.errors import EncodeError, StepError

pytestmark = pytest.mark.rotate("each_store")


@pytest.fixture
def config(each_store):
    return {"transport": each_store}


class Level(enum.Enum):
    LOW = "low"


class Rights(enum.IntFlag):
    READ = 1
    WRITE = 2


@dataclass
class Review:
    ok: bool
    level: Level = Level.LOW
    due: datetime.date | None = None


class Lenient(pydantic.BaseModel):
    ok: bool


def asking(app, worker, hint, times=1):
    @app.task(name="ask")
    def ask():
        return [repr(current_task().wait_for("approval", type=hint)) for _ in range(times)]

    job = ask.delay()
    worker.run_until_idle()
    return job


def open_wait(job):
    (wait,) = (step for step in job.steps.steps if step.wait_id)
    return wait


@pytest.mark.parametrize(
    ("hint", "expects", "wrong", "right"),
    [
        (bool, "bool", "yes", True),
        (float | None, "float | null", "1", 1),
        (Literal["a", "b"], '"a" | "b"', "c", "b"),
        (list[int], "[int, …]", [1, "2"], [1]),
        (Review, '{"ok": bool, "level"?: "low", "due"?: date | null}', {"okay": 1}, {"ok": True}),
        (Review, None, {"ok": True, "due": "soon"}, {"ok": True, "due": "2030-01-31", "more": 1}),
    ],
)
def test_a_value_that_does_not_fit_is_refused(app, worker, hint, expects, wrong, right):
    job = asking(app, worker, hint)
    assert expects in (None, open_wait(job).expects)
    with pytest.raises(EncodeError, match="the job waits for"):
        job.signal("approval", wrong, key="form")
    assert job.steps.pending_signals == []
    job.signal("approval", right, key="form")
    worker.run_until_idle()
    assert job.state is JobState.SUCCEEDED


@pytest.mark.parametrize(("hint", "value"), [(Lenient, {"ok": "yes"}), (Rights, 3)])
def test_the_sender_is_never_stricter_than_the_type(app, worker, hint, value):
    job = asking(app, worker, hint)
    job.signal("approval", value)
    worker.run_until_idle()
    assert job.state is JobState.SUCCEEDED


def test_a_burst_of_signals_reads_the_steps_once(app, worker, monkeypatch):
    job, reads, read = asking(app, worker, int, times=20), [], signals.records.read
    with monkeypatch.context() as patch:
        patch.setattr(signals.records, "read", lambda *args: reads.append(args) or read(*args))
        for number in range(20):
            job.signal("approval", number)
    assert len(reads) == 1
    worker.run_until_idle()
    assert job.get() == [str(number) for number in range(20)]


def test_an_early_value_that_does_not_fit_fails_once_and_can_be_corrected(app, worker):
    @app.task
    def ask():
        return [current_task().wait_for("approval", type=bool), current_task().wait_for("approval")]

    job = ask.delay()
    job.signal("approval", "yes", key="form")
    worker.run_until_idle()
    assert "does not fit its wait" in app.dead_letters.get(job.id).failure.message
    app.dead_letters.replay(job.id)
    worker.run_until_idle()
    job.signal("approval", True, key="form")
    worker.run_until_idle()
    job.signal("approval", "second")
    worker.run_until_idle()
    assert job.get() == [True, "second"]


def test_a_refused_value_counts_once_a_deploy_has_mended_the_type(app, worker):
    hints = [bool]
    job = app.task(name="ask")(lambda: current_task().wait_for("go", type=hints[-1])).delay()
    job.signal("go", "yes")
    worker.run_until_idle()
    hints.append(str)
    app.dead_letters.replay(job.id)
    worker.run_until_idle()
    assert job.get() == "yes"


@pytest.mark.parametrize("has_resumed", [False, True])
def test_a_second_answer_does_not_reach_the_next_wait(app, worker, has_resumed):
    job = asking(app, worker, bool, times=2)
    first = open_wait(job).wait_id
    job.signal("approval", True, wait=first)
    if has_resumed:
        worker.run_until_idle()
    with pytest.raises(StepError, match="has an answer already"):
        job.signal("approval", True, wait=first)
    worker.run_until_idle()
    with pytest.raises(StepError, match="another name"):
        job.signal("aproval", False, wait=open_wait(job).wait_id)
    job.signal("approval", False, wait=open_wait(job).wait_id)
    worker.run_until_idle()
    assert job.get() == ["True", "False"]


def test_of_two_answers_that_have_both_passed_the_check_one_counts(app, worker, monkeypatch):
    job = asking(app, worker, bool, times=2)
    first = open_wait(job).wait_id
    monkeypatch.setattr(signals, "check_signal", lambda *_: None)
    job.signal("approval", False, wait=first)
    with pytest.raises(StepError, match="has an answer already"):
        job.signal("approval", True, wait=first)
    job.signal("approval", True, wait=first, key="another form")
    worker.run_until_idle()
    assert [step.state for step in job.steps.steps] == ["done", "waiting"]


def test_a_wait_that_has_lost_a_race_is_not_offered(app, async_worker):
    @app.task
    async def review():
        ctx = current_task()
        waits = [asyncio.ensure_future(ctx.await_for(name, type=bool)) for name in ("yes", "no")]
        done, losers = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for loser in losers:
            loser.cancel()
        return [done.pop().result(), await ctx.await_for("no", type=str)]

    job = review.delay()
    async_worker.run_until_idle()
    assert [step.state for step in job.steps.steps] == ["waiting", "waiting"]
    job.signal("yes", True)
    async_worker.run_until_idle()
    assert [step.state for step in job.steps.steps] == ["done", "cancelled", "waiting"]
    job.signal("no", "why", wait=open_wait(job).wait_id)
    async_worker.run_until_idle()
    assert job.get() == [True, "why"]


@pytest.mark.parametrize("each_store", ["sqlite"], indirect=True)
def test_the_command_does_not_guess_which_wait_is_meant(app, worker, each_store, capsys):
    job = asking(app, worker, bool, times=3)

    def send(*options, name="approval"):
        code = main(
            ["signal", job.id, name, "--value", "true", "--transport", each_store, *options]
        )
        worker.run_until_idle()
        return code

    assert send(name="aproval") == 1
    assert (send("--key", "k"), send("--key", "k"), send()) == (0, 0, 1)
    assert open_wait(job).wait_id in capsys.readouterr().err
    assert (send("--wait", open_wait(job).wait_id), send("--any-wait")) == (0, 0)
    assert job.get() == ["True"] * 3
