"""What a time limit costs in a worker that names no pool.

python -m tests.bench.timed_jobs [--rounds 5] [--beside PYTHON] [URL]

``--beside`` names the interpreter of another release. The two take turns in each round.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

APP = """
import os
from taskmq import App, Config

app = App(Config(transport=os.environ["STORE"], default_queue=os.environ["QUEUE"]))
KIND = os.environ["KIND"]

async def awaited(): ...

job = app.task(name="job", timeout=60 if KIND == "timed" else None)(
    awaited if KIND == "async" else lambda: None
)
"""
CLIENT = """
import json, statistics, subprocess, sys, time
from shop import app, job

def round_trip():
    began = time.perf_counter()
    job.delay().get(60)
    return 1000 * (time.perf_counter() - began)

command = [sys.executable, "-m", "taskmq", "worker", "-A", "shop", "--log-level", "warning"]
worker = subprocess.Popen(command)
try:
    while not app.workers() or not any(app.config.default_queue in w.queues for w in app.workers()):
        time.sleep(0.05)
    figures = {"first job, ms": round_trip()}
    figures["later job, ms"] = statistics.median(round_trip() for _ in range(300))
    app.pause(app.config.default_queue)
    jobs = job.submit_many([()] * 10_000)
    began = time.perf_counter()
    app.resume(app.config.default_queue)
    for last in jobs[-8:]:
        last.get(120)
    figures["backlog, jobs/s"] = len(jobs) / (time.perf_counter() - began)
finally:
    worker.terminate()
    worker.wait()
print(json.dumps(figures))
"""


def measure(python, kind, url):
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "shop.py").write_text(APP)
        variables = {"STORE": url, "QUEUE": Path(folder).name, "KIND": kind}
        command = [python, "-c", CLIENT]
        return json.loads(subprocess.check_output(command, cwd=folder, env=os.environ | variables))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", nargs="?", default="sqlite:///jobs.db")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--beside", metavar="PYTHON")
    given = parser.parse_args()
    pythons = {"ours": sys.executable} | ({"beside": given.beside} if given.beside else {})
    samples = defaultdict(list)
    for _ in range(given.rounds):
        for kind in ("plain", "async", "timed"):
            for name, python in pythons.items():
                for figure, value in measure(python, kind, given.url).items():
                    samples[kind, figure, name].append(value)
    for (kind, figure, name), values in sorted(samples.items()):
        print(f"{kind:6} {figure:16} {name:7} {statistics.median(values):10,.2f}")


if __name__ == "__main__":
    main()
