"""What a task of Celery's programs costs, in a process of its own: who listens to signals, and what
else a program has set, counts for all apps of a process.

    python -m tests.engine.shim_costs redis://localhost/0 1000

Prints how many functions of Python are called, by ``delay`` and by the run of the task, in all.
"""

from __future__ import annotations

import gc
import json
import logging
import os
import subprocess
import sys
import time
from collections.abc import Callable
from types import FrameType

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq.execution.executor import Executor
from taskmq.testing import FakeClock
from taskmq.transport import Reservation
from taskmq.worker import Worker


def functions_of(work: Callable[[], object]) -> int:
    """How many functions of Python are called in this thread."""
    functions = 0

    def count(frame: FrameType, event: str, argument: object) -> None:
        nonlocal functions
        functions += event == "call"

    gc.disable()  # A collection would add the finalizers of what earlier tests left behind.
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(None)
        gc.enable()
    return functions


def measured(url: str, jobs: int) -> tuple[int, int]:
    """Of all that is sent, and of all that is run."""

    def drain() -> None:
        engine = engine_for(app, pool="solo")
        engine._runtime.clock = FakeClock(time.time())  # batch sizes follow the measured run time
        Worker(engine, queues=["celery"]).run_until_idle(60)

    with Celery("costs", broker=url, set_as_current=False) as app:
        task = app.task(lambda number: number, name="noop")
        for _ in range(2):  # what only a first call has to do
            task.delay(0)
            drain()
        sent = functions_of(lambda: [task.delay(number) for number in range(jobs)])
        return sent, functions_of(drain)


def with_results(url: str, jobs: int) -> tuple[int, int]:
    """With a Redis backend, INFO logging and 1 KB arguments: the calls of a worker's main process,
    apart from its pool, and those of the tasks' runs."""
    with Celery("costs", broker=url, backend=url, set_as_current=False) as app:
        app.log.setup(logging.INFO, os.devnull, redirect_stdouts=False)
        task = app.task(lambda order: {"number": order["number"]}, name="price")
        engine = engine_for(app, pool="processes", concurrency=2)
        engine.load()
        executor, store = Executor(engine._runtime), engine.transport
        wanted = Reservation(queues={"celery": 1}, worker="costs", lease=60, limit=jobs)
        for count in (2, jobs):  # The first round does what only a first call has to do.
            for number in range(count):
                task.delay({"number": number, "notes": "n" * 1000})
            taken, ended = [], []
            main = functions_of(lambda: taken.extend(store.reserve(wanted)))  # noqa: B023
            ran = functions_of(lambda: ended.extend(map(executor.execute, taken)))  # noqa: B023
            main += functions_of(lambda: store.settle([one.settlement for one in ended]))  # noqa: B023
        return main, ran


def measured_apart(url: str, jobs: int, what: str = "measured") -> tuple[float, float]:
    """The same for one job, measured in a new process."""
    command = [sys.executable, "-m", "tests.engine.shim_costs", url, str(jobs), what]
    answer = subprocess.run(command, check=True, capture_output=True, text=True, timeout=60)
    sent, ran = json.loads(answer.stdout)
    return sent / jobs, ran / jobs


if __name__ == "__main__":
    measure = with_results if sys.argv[3:] == ["with_results"] else measured
    print(json.dumps(measure(sys.argv[1], int(sys.argv[2]))))
