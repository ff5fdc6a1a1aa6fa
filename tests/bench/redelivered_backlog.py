"""Drain a redelivered backlog from RabbitMQ: taskmq and real Celery, in turns.

    python -m tests.bench.redelivered_backlog [--tasks N] [--rounds N] [--queue-type TYPE]

Every message was delivered once to a consumer that then went away. RabbitMQ flags such messages
as it flags a classic queue's backlog after a crash. The exit status is 1 if taskmq is slower.
"""

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import kombu
from tests import services
from tests.services.processes import signal_family

from .environments import python_of

PROJECT = """
import os
from celery import Celery
app = Celery("proj", broker={url!r})
app.conf.task_default_queue_type = {queue_type!r}
runs = os.open("runs", os.O_WRONLY | os.O_APPEND | os.O_CREAT)

@app.task(name="note")
def note(number):
    os.write(runs, b"%8d\\n" % number)
"""
LINE_BYTES = 9
WORKER = "-m celery -A proj worker -c 2 --without-mingle --without-gossip --without-heartbeat"
QUEUE = "celery"
# The most that a quorum queue gives one consumer.
PREFETCH = 2000
# A slower worker is measured by the tasks that it ran until then.
DRAIN_SECONDS = 120


def depth(url):
    with kombu.Connection(url) as connection:
        return connection.default_channel.queue_declare(QUEUE, passive=True).message_count


def fill(url, folder, tasks):
    """Publish with real Celery, take every message, and disconnect without acknowledging."""
    script = f"import proj\nfor n in range({tasks}): proj.note.delay(n)"
    subprocess.run([python_of("celery"), "-c", script], cwd=folder, check=True)
    taken = []
    with kombu.Connection(url) as connection:
        channel = connection.default_channel
        channel.basic_qos(0, PREFETCH, False)
        for _ in range(0, tasks, PREFETCH):
            channel.basic_consume(QUEUE, callback=taken.append)
        while len(taken) < tasks:
            connection.drain_events(timeout=60)
    services.wait_until(lambda: depth(url) == tasks, "the return of the messages")


def drain(python, folder, tasks):
    """Tasks a second, from the first task to the last."""
    runs, log = folder / "runs", folder / "worker.log"

    def count():
        if worker.poll() is not None:
            sys.exit(f"the worker exited:\n{log.read_text()}")
        return runs.stat().st_size // LINE_BYTES

    command = [python, *WORKER.split()]
    with log.open("w") as output:
        environment = os.environ | {"HOME": str(folder)}
        worker = subprocess.Popen(
            command, cwd=folder, env=environment, stdout=output, stderr=output
        )
    try:
        services.wait_until(lambda: count() > 0, "the first task")
        first, started = count(), time.monotonic()
        while count() < tasks and time.monotonic() < started + DRAIN_SECONDS:
            time.sleep(0.01)
        seconds, numbers = time.monotonic() - started, runs.read_bytes().split()
    finally:
        signal_family(worker.pid, signal.SIGKILL)
        worker.wait()
    if repeats := len(numbers) - len(set(numbers)):
        sys.exit(f"{repeats} tasks ran twice")
    return (len(numbers) - first) / seconds


def measure(server, python, options):
    url = server.create_vhost("bench")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        (folder / "proj.py").write_text(PROJECT.format(url=url, queue_type=options.queue_type))
        fill(url, folder, options.tasks)
        rate = drain(python, folder, options.tasks)
    server.delete_vhost("bench")
    return rate


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--tasks", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--queue-type", choices=("classic", "quorum"), default="classic")
    options = parser.parse_args()
    if options.tasks < 1000 or options.rounds < 1:
        parser.error("--tasks must be at least 1000, and --rounds at least 1")
    ratios = []
    with services.RabbitMQ() as server:
        version = server.evaluate("rabbit_misc:version()").strip('"')
        print(f"RabbitMQ {version}, {options.queue_type} queue, {options.tasks} tasks", flush=True)
        for _ in range(options.rounds):
            ours = measure(server, sys.executable, options)
            theirs = measure(server, python_of("celery"), options)
            ratios.append(ours / theirs)
            print(f"taskmq {ours:.0f}/s, Celery {theirs:.0f}/s: {ratios[-1]:.2f}", flush=True)
    print(f"median ratio: {statistics.median(ratios):.2f}")
    return int(statistics.median(ratios) < 1)


if __name__ == "__main__":
    sys.exit(main())
