"""Drain jobs that each insert a row into PostgreSQL: batches of 100 against single jobs.

python -m tests.bench.batches [JOBS] [ROUNDS] [STORE] [SLOTS]

Each round fills the queue and runs one worker process until it is idle, once for each task. Each
call is one statement and one commit, with fsync on. The time is from the worker being ready to the
last settlement. STORE is redis, postgres (the same server as the rows) or sqlite.
"""

import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import psycopg
from tests import services

PROGRAM = """
import sys, threading, time
import psycopg
from taskmq import App, Config, batch
from taskmq.worker import Worker, WorkerHook

name, count, slots, store, database = sys.argv[1:]
app = App(Config(transport=store, concurrency=int(slots), store_results=False))
local = threading.local()

def connection():
    if not hasattr(local, "connection"):
        local.connection = psycopg.connect(database, autocommit=True)
    return local.connection

@app.task(name="single")
def single(number: int) -> None:
    connection().execute("INSERT INTO numbers VALUES (%s)", [number])

@app.task(name="batched")
@batch(100)
def batched(numbers: list[int]) -> None:
    connection().execute("INSERT INTO numbers SELECT unnest(%s::int[])", [numbers])

class Timer(WorkerHook):
    def on_ready(self, worker):
        self.started = time.monotonic()

    def on_settled(self, worker, settlements):
        self.ended = time.monotonic()

for start in range(0, int(count), 1000):
    app.tasks[name].submit_many([(n,) for n in range(start, min(int(count), start + 1000))])
timer = Timer()
Worker(app, hook=timer).run_until_idle()
print(timer.ended - timer.started)
"""


def measure(name, count, slots, store, database, folder):
    """Jobs per second."""
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("DROP TABLE IF EXISTS numbers")
        connection.execute("CREATE TABLE numbers (number int PRIMARY KEY)")
        command = [sys.executable, "app.py", name, str(count), slots, store, database]
        seconds = float(subprocess.check_output(command, cwd=folder))
        rows = connection.execute("SELECT count(*) FROM numbers").fetchone()
    assert rows == (count,), f"{name} inserted {rows} of {count} rows"
    return count / seconds


def main(jobs="10000", rounds="5", store="redis", slots="1"):
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        Path(folder, "app.py").write_text(PROGRAM)
        postgres = stack.enter_context(services.Postgres(fsync=True))
        database = postgres.create_database("rows")
        url = {
            "redis": lambda: stack.enter_context(services.Redis()).url,
            "postgres": lambda: postgres.create_database("jobs"),
            "sqlite": lambda: f"sqlite:///{folder}/jobs.db",
        }[store]()
        pairs = [
            [
                measure(name, int(jobs), slots, url, database, folder)
                for name in ("single", "batched")
            ]
            for _ in range(int(rounds))
        ]
    single, batched = map(statistics.median, zip(*pairs, strict=True))
    ratios = sorted(second / first for first, second in pairs)
    print(
        f"{store}, {slots} slots: single {single:,.0f} jobs/s, batched {batched:,.0f} jobs/s, "
        f"{statistics.median(ratios):.1f} x ({ratios[0]:.1f} to {ratios[-1]:.1f})"
    )


if __name__ == "__main__":
    main(*sys.argv[1:])
