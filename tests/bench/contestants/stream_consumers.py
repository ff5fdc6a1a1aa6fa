"""The consumers of `tests.bench.streams`: ``stream_consumers.py NAME URL COUNT``."""

import asyncio
import itertools
import json
import os
import resource
import sys
import time
from pathlib import Path

NAME, URL, COUNT = sys.argv[1], sys.argv[2], int(sys.argv[3])
WARM_UP = COUNT // 10
BATCH = 256
"""The most entries that a taskmq worker holds; the others read as many at once."""

calls = itertools.count(1)
marks = []


def mark():
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return time.perf_counter(), time.process_time(), pages * resource.getpagesize() / 2**20


def handle(order: dict):
    number = next(calls)
    if number == WARM_UP:
        marks.append(mark())
    elif number == COUNT:
        (began, cpu_before, first_rss), (ended, cpu, last_rss) = marks[0], mark()
        measured = COUNT - WARM_UP
        report = {"rate": measured / (ended - began), "cpu": (cpu - cpu_before) / measured * 1e6}
        print(json.dumps(report | {"first_rss": first_rss, "last_rss": last_rss}), flush=True)
        os._exit(0)


async def handle_async(order: dict):
    handle(order)


def taskmq():
    from taskmq import App, Config
    from taskmq.streams import Streams
    from taskmq.worker import Worker

    is_async = NAME.endswith("asyncio")
    app = App(Config(transport=URL, **({"pool": "asyncio"} if is_async else {})))
    Streams(app).subscribe("bench", group=NAME)(handle_async if is_async else handle)
    Worker(app).run()


def bare():
    import redis

    client = redis.Redis.from_url(URL, protocol=2)
    while True:
        entries = client.xreadgroup(NAME, "one", {"bench": ">"}, count=BATCH)[0][1]
        for entry_id, fields in entries:
            handle(json.loads(fields[b"payload"]))
            if NAME == "bare-single":
                client.xack("bench", NAME, entry_id)
        if NAME == "bare-batch":
            client.xack("bench", NAME, *(entry_id for entry_id, _ in entries))


async def faststream():
    from faststream.redis import RedisBroker, StreamSub

    broker = RedisBroker(URL, logger=None)

    @broker.subscriber(stream=StreamSub("bench", group=NAME, consumer="one", max_records=BATCH))
    async def on_entry(payload: dict):
        handle(payload)

    await broker.start()
    await asyncio.Event().wait()


if NAME == "faststream":
    asyncio.run(faststream())
elif NAME.startswith("taskmq"):
    taskmq()
else:
    bare()
