"""Drain a Redis queue of jobs with one async generator dependency: taskmq against taskiq.

python -m tests.bench.injection [JOBS] [ROUNDS]

Each round fills the queue and then starts one worker process with 100 slots, for each entrant in
turn. The rate is measured from the first dependency teardown to the last. No results are stored.
"""

import os
import signal
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests import services
from tests.bench.environments import python_of
from tests.bench.processes import cpu_seconds

RECORD = struct.Struct("=qd")
COMMON = """
import os, struct, time

marks = os.open("marks", os.O_WRONLY | os.O_APPEND)

async def provide_session():
    session = []
    yield session
    os.write(marks, struct.pack("=qd", session[0], time.monotonic()))
"""
TASKMQ = """
from taskmq import INJECTED, App, Config

queue = App(Config(transport=URL, pool="asyncio", concurrency=100))

def fill(count):
    for start in range(0, count, 500):
        mark.submit_many([(number,) for number in range(start, min(count, start + 500))])
"""
FASTAPI = """
from fastapi import Depends, FastAPI
from taskmq.integrations.fastapi import setup_taskmq

@queue.task(store_result=False)
async def mark(number: int, session: list = Depends(provide_session)) -> None:
    session.append(number)

setup_taskmq(FastAPI(), queue)
"""
LITESTAR = """
from litestar import Litestar
from taskmq.integrations.litestar import QueuePlugin

@queue.task(store_result=False)
async def mark(number: int, session: list = INJECTED) -> None:
    session.append(number)

app = Litestar(dependencies={"session": provide_session}, plugins=[QueuePlugin(queue)])
"""
TASKIQ = """
import asyncio
from taskiq import TaskiqDepends
from taskiq_redis import RedisStreamBroker

broker = RedisStreamBroker(URL, queue_name="bench", consumer_id="0")

@broker.task(task_name="mark")
async def mark(number: int, session: list = TaskiqDepends(provide_session)) -> None:
    session.append(number)

async def submit(count):
    await broker.startup()
    for start in range(0, count, 100):
        await asyncio.gather(*map(mark.kiq, range(start, min(count, start + 100))))

def fill(count):
    asyncio.run(submit(count))
"""
ENTRANTS = {
    "taskiq": (
        TASKIQ,
        "taskiq worker app:broker --workers 1 --max-async-tasks 100 --log-level WARNING",
    ),
    "fastapi": (TASKMQ + FASTAPI, "taskmq worker --app app:queue --log-level warning"),
    "litestar": (TASKMQ + LITESTAR, "litestar workers run --log-level warning"),
}


def measure(name, count):
    """Jobs per second, and microseconds of worker CPU per job."""
    program, command = ENTRANTS[name]
    python = python_of("taskiq") if name == "taskiq" else sys.executable
    with services.Redis() as redis, tempfile.TemporaryDirectory() as folder:
        Path(folder, "app.py").write_text(f"URL = {redis.url!r}\n{COMMON}{program}")
        marks = Path(folder, "marks")
        marks.touch()
        subprocess.run([python, "-c", f"import app; app.fill({count})"], cwd=folder, check=True)
        worker = subprocess.Popen(
            [python, "-m", *command.split()], cwd=folder, start_new_session=True
        )
        try:
            first, cpu_before = _wait(worker, marks, 1), cpu_seconds([worker.pid])
            _wait(worker, marks, count)
            cpu = cpu_seconds([worker.pid]) - cpu_before
        finally:
            os.killpg(worker.pid, signal.SIGKILL)  # taskiq can hang in a graceful shutdown.
            worker.wait()
        numbers, times = zip(*RECORD.iter_unpack(marks.read_bytes()), strict=True)
    assert sorted(numbers) == list(range(count)), f"{name} lost or repeated jobs"
    return (count - 1) / (max(times) - min(times)), cpu / (count - first) * 1e6


def _wait(worker, marks, count):
    while (done := marks.stat().st_size // RECORD.size) < count:
        assert worker.poll() is None, "the worker has exited"
        time.sleep(0.01)
    return done


def main(jobs="20000", rounds="5"):
    results = [{name: measure(name, int(jobs)) for name in ENTRANTS} for _ in range(int(rounds))]
    for name in ENTRANTS:
        rate, cpu = (statistics.median(each[name][index] for each in results) for index in (0, 1))
        ratios = sorted(each[name][0] / each["taskiq"][0] for each in results)
        print(
            f"{name:9}{rate:8,.0f} jobs/s  {cpu:5.0f} us CPU/job  "
            f"{statistics.median(ratios):.2f} x taskiq ({ratios[0]:.2f} to {ratios[-1]:.2f})"
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
