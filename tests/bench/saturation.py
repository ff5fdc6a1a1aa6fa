"""Measure server CPU per job with 1 to 8 workers, and with namespaces on a Redis Cluster.

python -m tests.bench saturation [--jobs 20000] [--workers 1,2,4,8] [--store redis]

Jobs have 1 KB of arguments and store a result. Server CPU covers a job's whole life: its submit in
a batch of 100, and the drain. "jobs/s per core" is its inverse: where one server core saturates.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack

from tests import services

from taskmq import App, Config

from .environments import TOP
from .processes import cpu_seconds
from .stores import a_store

STORES = ("sqlite", "redis", "postgres", "rabbitmq", "cluster")
BATCH = 100
TIMEOUT = 300.0


def make_app(url: str) -> App:
    made = App(Config(transport=url, concurrency=8, publish_timeout=60))
    made.task(name="size")(lambda text: len(text))
    return made


app = make_app(os.environ.get("BENCH_URL", "memory://"))


def start_worker(url: str) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "taskmq", "worker", "-A", "tests.bench.saturation:app"]
    environment = {**os.environ, "BENCH_URL": url}
    return subprocess.Popen([*command, "--log-level", "warning"], cwd=TOP, env=environment)


def wait_until(condition) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("the workers made no progress")
        time.sleep(0.05)


def run(urls: Sequence[str], workers: int, jobs: int, servers: Sequence[int]) -> str:
    """Drain ``jobs`` in all, with ``workers`` for each URL. Returns cells of the table."""
    with ExitStack() as stack:
        apps = [stack.enter_context(make_app(url)) for url in urls]
        for each in apps:
            each.pause("default")
        for url in [*urls] * workers:
            stack.callback(stack.enter_context(start_worker(url)).terminate)
        wait_until(lambda: all(len(each.transport.workers()) == workers for each in apps))
        before = [cpu_seconds([pid]) for pid in servers]
        for number in range(jobs // BATCH):
            apps[number % len(apps)].tasks["size"].submit_many([("n" * 1000,)] * BATCH)
        began = time.monotonic()
        for each in apps:
            each.resume("default")
        wait_until(lambda: not any(each.transport.stats() for each in apps))
        rate = jobs / (time.monotonic() - began)
        used = [cpu_seconds([pid]) - start for pid, start in zip(servers, before, strict=True)]
    if not servers:
        return f"{rate:,.0f} | | |"
    return f"{rate:,.0f} | {sum(used) / jobs * 1e6:.0f} | {jobs / max(used):,.0f} |"


def cluster_rows(jobs: int) -> None:
    with services.RedisCluster(replicas=0) as cluster:
        pids = [node.pid for node in cluster.masters]
        for count in (1, 2, 3):
            names = (f"bench{count}_{number}" for number in range(100))
            by_node = {cluster.owner(f"{{{name}}}").port: name for name in names}
            urls = [f"{cluster.url}&namespace={name}" for name in by_node.values()][:count]
            print(f"| cluster, {count} namespaces | {count} | {run(urls, 1, jobs, pids)}")


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench saturation", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--store", action="append", choices=STORES, help="default: all")
    parser.add_argument("--workers", default="1,2,4,8")
    parser.add_argument("--jobs", type=int, default=20_000)
    options = parser.parse_args(arguments)
    print(
        "| store | workers | jobs/s | server µs per job | jobs/s per core |\n|---|--:|--:|--:|--:|"
    )
    for store in options.store or STORES:
        if store == "cluster":
            cluster_rows(options.jobs)
            continue
        with a_store(store) as place:
            servers = [place.server] if place.server else []
            for workers in map(int, options.workers.split(",")):
                cells = run([place.new_url()], workers, options.jobs, servers)
                print(f"| {store} | {workers} | {cells}", flush=True)
