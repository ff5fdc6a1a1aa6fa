"""What suspended jobs cost an idle worker, and how a job's time grows with its steps.

python -m tests.bench.suspended [STORES] [JOBS] [SECONDS]

A worker process idles for SECONDS on an empty store, and another on a store where JOBS jobs are
suspended, half in a sleep and half for a signal. Linux only.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.bench.stores import a_store

from taskmq import App, Config, current_task
from taskmq.worker import Worker

APP = """
from taskmq import App, Config
from tests.bench.suspended import define

app = define(App(Config.from_env()))
"""


def define(app):
    @app.task(name="waits")
    def waits(number):
        return current_task().wait_for("go") if number % 2 else current_task().sleep("pause", "1d")

    @app.task(name="steps")
    def steps(count):
        started = time.monotonic()
        for number in range(count):
            current_task().step("step", abs, number)
        return time.monotonic() - started

    return app


def cpu_seconds(pid):
    threads = Path(f"/proc/{pid}/task").glob("*/schedstat")
    return sum(int(each.read_text().split()[0]) for each in threads) / 1e9


def idle_costs(place, url, seconds):
    """Of a worker with one slot, once it has shown that the slot is free."""

    def counters():
        commands = int(subprocess.check_output(place.probe)) if place.probe else 0
        return cpu_seconds(worker.pid), commands

    with tempfile.TemporaryDirectory() as folder, place.at_rest():
        Path(folder, "idle_app.py").write_text(APP)
        environ = {**os.environ, "TASKMQ_TRANSPORT": url, "PYTHONPATH": str(Path.cwd())}
        command = [sys.executable, "-m", "taskmq", "-A", "idle_app:app", "worker", "-c", "1"]
        worker = subprocess.Popen([*command, "--log-level", "error"], cwd=folder, env=environ)
        try:
            with define(App(Config(transport=url))) as app:
                app.tasks["steps"].delay(0).get(60)
            time.sleep(2)
            before = counters()
            time.sleep(seconds)
            cpu, commands = ((b - a) / seconds for a, b in zip(before, counters(), strict=True))
            pages = int(Path(f"/proc/{worker.pid}/statm").read_text().split()[1])
        finally:
            worker.terminate()
            worker.wait()
    memory = pages * os.sysconf("SC_PAGESIZE") / 2**20
    return f"{cpu:.2%} CPU, {memory:.1f} MiB, {commands:.1f} commands/s"


def growth(app):
    """The time of 5,000 steps over that of 500."""
    jobs = [[app.tasks["steps"].delay(count) for count in (500, 5000)] for _ in range(3)]
    Worker(app, config=app.config.replace(concurrency=1)).run_until_idle()
    return statistics.median(large.get() / small.get() for small, large in jobs)


def main(stores="sqlite,redis,redis-nolua,postgres", jobs="100000", seconds="30"):
    for name in stores.split(","):
        with a_store(name, fsync=False) as place:
            url = place.new_url()
            print(f"{name}, empty: {idle_costs(place, url, float(seconds))}", flush=True)
            with define(App(Config(transport=url))) as app:
                for start in range(0, int(jobs), 1000):
                    app.tasks["waits"].submit_many([(n,) for n in range(start, start + 1000)])
                Worker(app, config=app.config.replace(concurrency=1)).run_until_idle()
                count = sum(each.delayed for each in app.transport.stats())
            print(f"{name}, {count:,} suspended: {idle_costs(place, url, float(seconds))}")
            with define(App(Config(transport=url))) as app:
                print(f"{name}: ten times the steps take {growth(app):.1f} x the time", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
