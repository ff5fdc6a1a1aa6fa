"""Count what one task costs from ``delay()`` to ``get()``, with this interpreter's ``celery``.

It prints the means per task as JSON. System calls are counted only where strace is installed.
"""

import json
import os
import shutil
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import redis
from tests.bench.processes import family

from .driver import latency, worker
from .program import increment

TASKS = 300


def run_tasks():
    latency(lambda: increment.delay(1), 2, TASKS)


def thread_switches(pids):
    """How often the threads of these processes have blocked."""
    files = [file for pid in pids for file in Path(f"/proc/{pid}/task").glob("*/status")]
    lines = [line for file in files for line in file.read_text().splitlines()]
    return sum(int(line.split()[1]) for line in lines if line.startswith("voluntary_ctxt"))


def requests():
    with redis.Redis.from_url(os.environ["BENCH_BROKER"]) as client:
        return client.info("stats")["total_reads_processed"]


@contextmanager
def tracing(pids, summary):
    command = ["strace", "-f", "-c", "-o", summary, *(f"-p{pid}" for pid in pids)]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as strace:
        for _ in pids:
            strace.stderr.readline()  # "attached"
        yield
        strace.send_signal(signal.SIGINT)


def system_calls(pids):
    with tracing(pids, "calls"):
        run_tasks()
    return int(Path("calls").read_text().splitlines()[-1].split()[3])


def main():
    with worker() as process:
        run_tasks()
        groups = {"worker": list(family(process.pid)), "caller": [os.getpid()]}

        def read():
            switches = {
                f"thread switches, {name}": thread_switches(groups[name]) for name in groups
            }
            return {**switches, "requests to Redis": requests()}

        before = read()
        run_tasks()
        counts = {name: count - before[name] for name, count in read().items()}
        if shutil.which("strace"):
            counts |= {f"system calls, {name}": system_calls(groups[name]) for name in groups}
    print(json.dumps({name: count / TASKS for name, count in counts.items()}))


if __name__ == "__main__":
    main()
