"""The cost of the stored history: to workers, in the store, and to the pages that read it.

python -m tests.bench.history [--store redis] [--rounds 8]

Draining: the time for no-op jobs with the history on, divided by that with it off, and the share
of that time spent in the recorder, which varies much less. Size and pages: 200 tasks that all run
in every minute of 30 days.
"""

import argparse
import random
import statistics
import time
from unittest import mock

from starlette.testclient import TestClient

from taskmq import App, Config
from taskmq.admin.history.documents import KIND, Header, encode
from taskmq.admin.history.figures import ErrorGroup, Figures, Histogram
from taskmq.admin.history.periods import TIERS
from taskmq.jobs.documents import DocumentChange
from taskmq.web import create_app
from taskmq.worker import Worker
from taskmq.worker.monitoring.history import HistoryRecorder

from .stores import a_store

JOBS = 50_000
TASKS = [f"shop.{area}.tasks.process_step_{n}" for area in "abcdefghij" for n in range(20)]
VARIANTS = 8
"""Distinct periods of each tier. Each is compressed alone, so repeating them saves no space."""


def drain(url, history):
    """The seconds of the run, and the CPU seconds in the recorder."""
    spent = [0.0]

    def timed(method):
        def call(*arguments):
            started = time.thread_time()
            method(*arguments)
            spent[0] += time.thread_time() - started

        return call

    methods = {name: timed(getattr(HistoryRecorder, name)) for name in ("on_outcomes", "flush")}
    with App(Config(transport=url, history=history)) as app:
        task = app.task(name="nothing")(lambda: None)
        app.submit_many([task.call() for _ in range(JOBS)])
        with mock.patch.multiple(HistoryRecorder, **methods):
            started = time.perf_counter()
            assert Worker(app).run_until_idle().succeeded == JOBS
            return time.perf_counter() - started, spent[0]


def figures(draw, minutes, at):
    """About 20 jobs a minute with log-normal times; 3 % of the tasks fail in any minute."""
    count, median = minutes * draw.randint(1, 40), draw.uniform(-5, 2)
    sample = min(count, 3000)
    run, wait = (
        Histogram.of([draw.lognormvariate(mu, sigma) for _ in range(sample)])
        for mu, sigma in ((median, 0.8), (-3, 1.2))
    )
    for each in (run, wait):
        each.counts = [number * count // sample for number in each.counts]
        each.total *= count / sample
        each.round()
    failed = sum(draw.random() < 0.03 for _ in range(minutes))
    errors = {"requests.exceptions.ConnectionError": ErrorGroup(failed, at, at)} if failed else {}
    return Figures(succeeded=count - failed, failed=failed, run=run, wait=wait, errors=errors)


def fill(store, now):
    """Write every slot of every tier, and return the bytes written."""
    draw, size = random.Random(1), 0  # sample data
    for tier in TIERS:
        variants = []
        for _ in range(VARIANTS):
            rows = {
                name: {"default": figures(draw, tier.seconds // 60, int(now))} for name in TASKS
            }
            total = Figures()
            for queues in rows.values():
                total.add(queues["default"])
            variants.append((total, rows))
        old = {each.name: each.revision for each in store.documents(KIND)}
        for number in range(tier.slots):
            period = tier.period(now - number * tier.seconds)
            total, rows = variants[number % VARIANTS]
            batches = [draw.randbytes(6).hex() for _ in range(16)]
            data = encode(Header(start=period.start, total=total, batches=batches), rows)
            name, size = period.slot, size + len(data)
            change = DocumentChange(
                kind=KIND, name=name, data=data, revision=batches[0], expected=old.get(name)
            )
            assert store.write([change]) == [True]
    return size


def page_time(client, path):
    started = time.perf_counter()
    assert client.get(path).status_code == 200
    return time.perf_counter() - started


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", default="sqlite", choices=("sqlite", "redis", "postgres"))
    parser.add_argument("--rounds", type=int, default=8)
    options = parser.parse_args()
    with a_store(options.store) as place:
        ratios, shares = [], []
        for number in range(options.rounds):
            url = place.new_url()
            runs = {each: drain(url, each) for each in (bool(number % 2), not number % 2)}
            ratios.append(runs[True][0] / runs[False][0])
            shares.append(runs[True][1] / runs[True][0])
        low, median, high = statistics.quantiles(ratios)
        print(f"drain on/off {median:.3f} (quartiles {low:.3f} to {high:.3f})")
        print(f"in the recorder {statistics.median(shares):.1%}")
        with App(Config(transport=place.new_url())) as app:
            print(f"size {fill(app.transport, app._runtime.clock.now()) / 1e6:.1f} MB")
            with TestClient(create_app(app), "http://localhost", client=("127.0.0.1", 1)) as client:
                for path in ("/", "/tasks", f"/tasks/{TASKS[0]}"):
                    for length in ("1h", "6h", "24h", "7d", "30d"):
                        times = [page_time(client, f"{path}?range={length}") for _ in range(5)]
                        print(f"{path} {length}: {statistics.median(times) * 1000:.0f} ms")


if __name__ == "__main__":
    main()
