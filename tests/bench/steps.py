"""Steps per second, beside DBOS at the same durability.

python -m tests.bench.steps DBOS_PYTHON [JOBS] [ROUNDS]

DBOS_PYTHON is the interpreter of an environment with ``dbos``. Each round runs JOBS jobs of ten
steps that do nothing, in one process on an empty store, once for each contestant. The time is from
the first submit to the last result. DBOS calls its workflows directly, its fastest way, while
taskmq's jobs pass through the queue. Every commit waits for the disk: PostgreSQL has fsync on, and
SQLite runs both in WAL mode with ``synchronous=full``.
"""

import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.bench.stores import a_store

STEPS = 10

TASKMQ = """
import sys, time
from taskmq import App, Config, current_task
from taskmq.worker import Worker

url, (jobs, steps, threads) = sys.argv[1], map(int, sys.argv[2:])
url += "?synchronous=full" if url.startswith("sqlite") else ""
app = App(Config(transport=url, concurrency=threads))

def step(number: int) -> int:
    return number

@app.task(name="job")
def job() -> int:
    return sum(current_task().step("step", step, number) for number in range(steps))

def run(count):
    results = [job.delay() for _ in range(count)]
    Worker(app).run_until_idle()
    assert {each.get() for each in results} == {sum(range(steps))}

run(threads)
started = time.monotonic()
run(jobs)
print(time.monotonic() - started)
"""

DBOS = """
import sqlite3, sys, time
from concurrent.futures import ThreadPoolExecutor
from dbos import DBOS

url, (jobs, steps, threads) = sys.argv[1], map(int, sys.argv[2:])
if url.startswith("sqlite"):
    database = sqlite3.connect(url.removeprefix("sqlite:///"))
    database.execute("PRAGMA journal_mode = WAL")
    assert database.execute("PRAGMA synchronous").fetchone() == (2,)  # full
    database.close()
DBOS(config={"name": "bench", "system_database_url": url, "enable_otlp": False,
             "run_admin_server": False, "log_level": "ERROR"})

@DBOS.step()
def step(number: int) -> int:
    return number

@DBOS.workflow()
def job() -> int:
    return sum(step(number) for number in range(steps))

def run(count):
    with ThreadPoolExecutor(threads) as pool:
        assert set(pool.map(lambda _: job(), range(count))) == {sum(range(steps))}

DBOS.launch()
run(threads)
started = time.monotonic()
run(jobs)
print(time.monotonic() - started)
DBOS.destroy()
"""


def measure(python, program, url, jobs, threads):
    """Steps per second."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "app.py").write_text(program)
        command = [python, "app.py", url, str(jobs), str(STEPS), str(threads)]
        return jobs * STEPS / float(subprocess.check_output(command, cwd=folder))


def main(dbos_python, jobs="300", rounds="5"):
    contestants = [(sys.executable, TASKMQ), (dbos_python, DBOS)]
    for store in ("sqlite", "postgres"):
        with a_store(store) as place:
            for threads in (1, 8):
                pairs = []
                for number in range(int(rounds)):
                    order = 1 if number % 2 else -1
                    rates = [
                        measure(*each, place.new_url(), int(jobs), threads)
                        for each in contestants[::order]
                    ]
                    pairs.append(rates[::order])
                ours, theirs = map(statistics.median, zip(*pairs, strict=True))
                ratios = sorted(first / second for first, second in pairs)
                print(
                    f"{store}, {threads} threads: taskmq {ours:,.0f} steps/s, DBOS {theirs:,.0f}, "
                    f"{statistics.median(ratios):.1f} x ({ratios[0]:.1f} to {ratios[-1]:.1f})",
                    flush=True,
                )


if __name__ == "__main__":
    main(*sys.argv[1:])
