"""Jobs with steps, sleeps, signals and children, while workers are killed and frozen.

At full size: ``STEP_JOBS=1000 pytest tests/faults/test_step_kills.py -s``.
"""

import itertools
import os
import random
import signal
import time
from collections import defaultdict

import pytest
from tests.faults.crew import Crew
from tests.faults.freezing import freeze

from taskmq import App, Config, current_task
from taskmq.errors import JobFinished
from taskmq.states import TERMINAL

JOBS = int(os.environ.get("STEP_JOBS", "20"))
STEPS, SIGNALS = 10, 3
FAULTS = max(2, JOBS // 40)

APP = """
from taskmq import App, Config
from tests.faults.test_step_kills import define

app = define(App(Config.from_env()))
"""


def note(*fields):
    descriptor = os.open("effects", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(descriptor, ",".join(map(str, fields)).encode() + b"\n")
    os.close(descriptor)


def work(number, index):
    """Its value is the delivery that ran it."""
    delivery = current_task().deliveries
    note("ran", number, index, delivery)
    time.sleep(0.002)
    return delivery


def child(number, factor):
    note("child", number, factor, current_task().id)
    return number * factor


def parent(number):
    ctx, received, products = current_task(), [], None
    for index in range(STEPS):
        note("saw", number, index, ctx.step("work", work, number, index))
        if index == 1:
            ctx.sleep("pause", 0.05)
        elif index in (2, 4, 6):
            value = ctx.wait_for("go", timeout=0.2, default=None)  # races with the signal
            received.append(ctx.wait_for("go") if value is None else value)
        elif index == 7:
            calls = [ctx.app.tasks["child"].call(number, factor) for factor in (2, 3)]
            products = ctx.run("children", calls)
    return [received, products, ctx.wait_for("go", timeout=0, default="no more")]


def define(app):
    for function in (parent, child):
        app.task(name=function.__name__, max_deliveries=1000)(function)
    return app


def signals_of(jobs):
    """Sends one signal at a time, each twice with its key."""
    for start in range(0, len(jobs), 10):
        for value, job in itertools.product(range(SIGNALS), jobs[start : start + 10]):
            job.signal("go", value, key=str(value))
            job.signal("go", value, key=str(value))
            yield


@pytest.mark.stores
def test_jobs_resume_through_kills_and_freezes(tmp_path, store_url, request, measured):
    crew, chance, began = Crew(tmp_path, store_url, APP), random.Random(42), time.monotonic()
    request.addfinalizer(crew.close)
    app = define(App(Config(transport=store_url)))
    request.addfinalizer(app.close)
    jobs = app.tasks["parent"].submit_many([(number,) for number in range(JOBS)])
    signals, effects = signals_of(jobs), tmp_path / "effects"
    effects.touch()
    for pool in ("threads", "threads", "asyncio"):
        crew.hire("-P", pool)

    def make_progress(share):
        """Until that share of the steps has run."""

        def has_run():
            for _ in itertools.islice(signals, max(1, JOBS // 100)):
                pass
            return effects.read_bytes().count(b"ran,") >= share * JOBS * STEPS

        crew.wait(has_run, "steps")

    for fault in range(FAULTS):
        frozen = crew.alive.pop(0)
        make_progress((fault + 0.3) / FAULTS * 0.95)
        freeze(frozen.pid, tmp_path / "jobs.db")
        thaw_at = time.monotonic() + 1.5  # after its leases have ended
        crew.kill(chance)
        crew.hire("-P", chance.choice(("threads", "asyncio")))
        make_progress((fault + 0.6) / FAULTS * 0.95)
        crew.wait(lambda at=thaw_at: time.monotonic() > at, "the end of the lease")
        frozen.send(signal.SIGCONT)
        crew.alive.append(frozen)
    for _ in signals:
        pass
    for job in jobs:
        crew.wait(lambda job=job: job.state in TERMINAL, f"the end of {job.id}")

    expected = [[[*range(SIGNALS)], [2 * n, 3 * n], "no more"] for n in range(JOBS)]
    assert [job.get() for job in jobs] == expected
    noted = defaultdict(lambda: defaultdict(list))
    for kind, number, index, value in (line.split(",") for line in crew.effects()):
        noted[kind][number, index].append(value)
    assert len(noted["saw"]) == JOBS * STEPS
    for step, values in noted["saw"].items():
        (recorder,) = set(values)
        assert max(map(int, noted["ran"][step])) == int(recorder), f"{step} ran after its record"
    assert [len(set(ids)) for ids in noted["child"].values()] == [1] * 2 * JOBS
    with pytest.raises(JobFinished):
        jobs[0].signal("go")
    measured(
        jobs=JOBS,
        kills=crew.deaths,
        freezes=FAULTS,
        unrecorded_steps_repeated=sum(map(len, noted["ran"].values())) - JOBS * STEPS,
        seconds=round(time.monotonic() - began),
    )
