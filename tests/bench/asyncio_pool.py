"""10,000 tasks that each await 100 ms of loopback I/O, with 1,000 at once.

    python -m tests.bench.asyncio_pool PYTHON_WITH_PEERS [ROUNDS] [--results]

The peers' environment needs ``celery[redis] gevent hiredis taskiq taskiq-redis``. Each round runs
every contestant in shuffled order, on a queue that is already full. A task takes a connection
from its worker's pool, sends a byte, and reads the reply that the server sends 100 ms later. Time
and the worker's CPU time count from the first request to the last reply, so 1 s is the floor.
"""

import argparse
import asyncio
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from contextlib import closing, suppress
from pathlib import Path

import psutil
from tests import services

QUIET = {**os.environ, "PYTHONWARNINGS": "ignore", "C_FORCE_ROOT": "1"}
COUNT, CONCURRENCY, DELAY = 10_000, 1000, 0.1

ASYNC_CALL = """
import asyncio
idle = []

async def call():
    reader, writer = idle.pop() if idle else await asyncio.open_connection("127.0.0.1", {port})
    writer.write(b"?")
    await reader.readexactly(1)
    idle.append((reader, writer))
    return 1
"""
SYNC_CALL = """
import socket
idle = []

def call():
    connection = idle.pop() if idle else socket.create_connection(("127.0.0.1", {port}))
    connection.sendall(b"?")
    connection.recv(1)
    idle.append(connection)
    return 1
"""
CELERY = """
from celery import Celery

app = Celery(broker={url!r}, backend={url!r} if {results} else None)
task = app.task(name="call")(call)

def fill():
    for _ in range({count}):
        task.apply_async()
"""
TASKIQ = """
import taskiq_redis

broker = taskiq_redis.BROKER
if {results}:
    broker = broker.with_result_backend(taskiq_redis.RedisAsyncResultBackend({url!r}))
task = broker.task(task_name="call")(call)

def fill():
    async def send():
        await broker.startup()
        for _ in range({count}):
            await task.kiq()
        await broker.shutdown()
    asyncio.run(send())
"""
CELERY_WORKER = f"-m celery -q -A proj worker -c {CONCURRENCY} -P"
TASKIQ_WORKER = (
    f"-m taskiq worker proj:broker --workers 1 --log-level WARNING --max-async-tasks {CONCURRENCY}"
)
OURS = "taskmq"
CONTESTANTS = {
    OURS: (ASYNC_CALL + CELERY, f"{CELERY_WORKER} asyncio"),
    "Celery, gevent": (SYNC_CALL + CELERY, f"{CELERY_WORKER} gevent"),
    "taskiq, list": (
        ASYNC_CALL + TASKIQ.replace("BROKER", "ListQueueBroker({url!r})"),
        TASKIQ_WORKER,
    ),
    "taskiq, stream": (
        ASYNC_CALL + TASKIQ.replace("BROKER", "RedisStreamBroker({url!r}, consumer_id='0')"),
        TASKIQ_WORKER,
    ),
}


class Server:
    """Answers each byte after `DELAY`, and notes the clocks at the first and the last."""

    def __init__(self, loop):
        self.loop = loop
        self.done = self.loop.create_future()
        self.waiting = deque()
        self.answered = 0
        self.worker = self.began = None

    def clocks(self):
        tree = [self.worker, *self.worker.children(recursive=True)]
        return time.monotonic(), sum(sum(each.cpu_times()[:2]) for each in tree)

    def protocol(self):
        server = self

        class Connection(asyncio.Protocol):
            def connection_made(self, transport):
                self.transport = transport

            def data_received(self, data):
                server.began = server.began or server.clocks()
                if not server.waiting:
                    server.loop.call_later(DELAY, server.answer)
                server.waiting.append((server.loop.time() + DELAY, self.transport))

        return Connection()

    def answer(self):
        while self.waiting and self.waiting[0][0] <= self.loop.time():
            self.waiting.popleft()[1].write(b"!")
            self.answered += 1
        if self.waiting:
            self.loop.call_at(self.waiting[0][0], self.answer)
        if self.answered >= COUNT and not self.done.done():
            self.done.set_result([b - a for a, b in zip(self.began, self.clocks(), strict=True)])


def measure(loop, python, program, command, results):
    """Seconds, and the worker's CPU seconds."""
    server = Server(loop)
    listener = loop.run_until_complete(
        loop.create_server(server.protocol, "127.0.0.1", 0, backlog=4096)
    )
    port = listener.sockets[0].getsockname()[1]
    with services.Redis() as redis, tempfile.TemporaryDirectory() as folder:
        source = program.format(url=redis.url, port=port, count=COUNT, results=results)
        Path(folder, "proj.py").write_text(source)
        subprocess.run([python, "-c", "import proj; proj.fill()"], cwd=folder, check=True)
        server.worker = psutil.Popen([python, *command.split()], cwd=folder, env=QUIET)
        try:
            return loop.run_until_complete(asyncio.wait_for(server.done, 300))
        finally:
            for process in (server.worker, *server.worker.children(recursive=True)):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            server.worker.wait()
            loop.run_until_complete(asyncio.sleep(DELAY))  # close the worker's connections
            listener.close()


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("peers", help="a Python that has Celery, gevent and taskiq")
    parser.add_argument("rounds", nargs="?", type=int, default=5)
    parser.add_argument("--results", action="store_true", help="store the results in Redis")
    options = parser.parse_args()
    runs = {name: [] for name in CONTESTANTS}
    for _ in range(options.rounds):
        for name in random.sample(list(CONTESTANTS), len(CONTESTANTS)):
            python = sys.executable if name == OURS else options.peers
            with closing(asyncio.new_event_loop()) as loop:
                runs[name].append(measure(loop, python, *CONTESTANTS[name], options.results))
    print(f"{'median':16}{'seconds':>9}{'x taskmq':>10}{'CPU s':>9}{'x taskmq':>10}")
    for name, own in runs.items():
        row = f"{name:16}"
        for index in (0, 1):
            ratios = (a[index] / b[index] for a, b in zip(own, runs[OURS], strict=True))
            row += f"{statistics.median(each[index] for each in own):9.2f}"
            row += f"{statistics.median(ratios):10.2f}"
        print(row)


if __name__ == "__main__":
    main()
