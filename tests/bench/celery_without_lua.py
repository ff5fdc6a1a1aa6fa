"""Drain a Celery queue on a Redis that denies scripting: taskmq and real Celery, in turns.

    python -m tests.bench.celery_without_lua FOLDER [TASKS [ROUNDS]]

FOLDER has real Celery, as `pip install --target FOLDER celery` leaves it.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import redis
from tests import services

PROJECT = """
from celery import Celery
app = Celery("proj", broker={url!r}, backend={url!r})
app.conf.worker_enable_remote_control = False  # real Celery needs Lua for it

@app.task(name="noop")
def noop(number):
    return number
"""
WORKER = "-m celery -A proj worker -c 2 --without-mingle --without-gossip --without-heartbeat"


def cpu_seconds(pid):
    """Of a process and its descendants."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [child for each in lists for child in each.read_text().split()]
    own = (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
    return own + sum(map(cpu_seconds, children))


def drain(client, messages, folder, path):
    """Tasks a second, and CPU a task of the worker and the server, from 10% to 90% done."""
    client.flushall()
    client.rpush("celery", *messages)
    client.set("unacked_mutex", "held")  # real Celery crashes when it releases this lock
    command, environment = [sys.executable, *WORKER.split()], {**os.environ, "PYTHONPATH": path}
    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    marks = []
    with subprocess.Popen(command, cwd=folder, env=environment, **quiet) as worker:
        for share in (0.9, 0.1):
            while (left := client.llen("celery")) > share * len(messages):
                assert worker.poll() is None, "the worker has exited"
                time.sleep(0.02)
            used = client.info("cpu")
            server = used["used_cpu_sys"] + used["used_cpu_user"]
            marks.append((-left, time.monotonic(), cpu_seconds(worker.pid), server))
        worker.terminate()
    tasks, seconds, *cpu = (end - start for start, end in zip(*marks, strict=True))
    return tasks / seconds, *(each / tasks * 1e6 for each in cpu)


def main(real, tasks=5000, rounds=3):
    users = ["user default on nopass ~* &* +@all -@scripting"]
    with services.Redis(users=users) as server, tempfile.TemporaryDirectory() as folder:
        Path(folder, "proj.py").write_text(PROJECT.format(url=server.url))
        fill = f"import proj\nfor n in range({int(tasks)}): proj.noop.delay(n)"
        subprocess.run([sys.executable, "-c", fill], cwd=folder, check=True)
        client = redis.Redis.from_url(server.url)
        messages, found = client.lrange("celery", 0, -1), {"taskmq": [], "celery": []}
        for _ in range(int(rounds)):
            for name, path in (("taskmq", ""), ("celery", str(Path(real).resolve()))):
                found[name].append(drain(client, messages, folder, path))
                print(name, *(f"{each:.0f}" for each in found[name][-1]), flush=True)
    for name, runs in found.items():
        rate, worker, store = map(statistics.median, zip(*runs, strict=True))
        print(
            f"{name}: {rate:.0f} tasks/s; CPU a task: worker {worker:.0f} us, Redis {store:.0f} us"
        )
    ratios = [ours[0] / theirs[0] for ours, theirs in zip(*found.values(), strict=True)]
    print("ratios:", *(f"{each:.1f}" for each in ratios))


if __name__ == "__main__":
    main(*sys.argv[1:])
