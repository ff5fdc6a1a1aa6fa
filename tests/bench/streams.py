"""Drain a Redis stream with taskmq, FastStream and bare redis-py loops, in one run.

    python -m tests.bench.streams [--entries 100000] [--rounds 3]

Each consumer is one process that reads JSON entries through a consumer group, calls a handler with
the decoded value, and acknowledges afterwards. The clock runs from the end of a warm-up to the last
handler call. The slow consumers get a twentieth of the entries.
"""

import argparse
import json
import statistics
import subprocess
import sys
from pathlib import Path

import redis
from tests import services

from .environments import environment

CONSUMERS = Path(__file__).with_name("contestants") / "stream_consumers.py"
FASTSTREAM = ("faststream[redis]==0.7.8", "hiredis")
SLOW = ("faststream", "bare-single")
NAMES = ("taskmq", "taskmq-asyncio", "bare-batch", *SLOW)


def fill(client, count):
    client.delete("bench")
    with client.pipeline(transaction=False) as pipe:
        for number in range(count):
            pipe.xadd("bench", {"payload": json.dumps({"id": number, "item": "book", "count": 2})})
            if number % 10_000 == 0:
                pipe.execute()
        pipe.execute()


def measure(name, url, client, count):
    python = environment("faststream", FASTSTREAM) if name == "faststream" else sys.executable
    client.xgroup_create("bench", name, "0")
    command = [python, CONSUMERS, name, url, str(count)]
    report = subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=300).stdout
    client.xgroup_destroy("bench", name)
    return json.loads(report)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--entries", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", nargs="+", choices=NAMES, default=NAMES)
    arguments = parser.parse_args()
    runs = {name: [] for name in arguments.only}
    with services.Redis() as server, redis.Redis.from_url(server.url) as client:
        fill(client, arguments.entries)
        for _ in range(arguments.rounds):
            for name, reports in runs.items():
                count = arguments.entries // (20 if name in SLOW else 1)
                reports.append(measure(name, server.url, client, count))
    medians = {
        name: {key: statistics.median(each[key] for each in reports) for key in reports[0]}
        for name, reports in runs.items()
    }
    print(f"{'':16}{'entries/s':>10}{'CPU µs':>8}{'MiB at 10%':>12}{'at the end':>12}  taskmq is")
    ours = medians.get("taskmq")
    for name, each in medians.items():
        line = f"{name:16}{each['rate']:10,.0f}{each['cpu']:8.1f}"
        line += f"{each['first_rss']:12.1f}{each['last_rss']:12.1f}"
        if ours is not None and each is not ours:
            rate, cpu = ours["rate"] / each["rate"], each["cpu"] / ours["cpu"]
            line += f"  {rate:.2f} x by rate, {cpu:.2f} x by CPU"
        print(line)


if __name__ == "__main__":
    main()
