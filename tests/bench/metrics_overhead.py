"""The cost of metrics: CPU time to drain no-op jobs with metrics on, divided by that with them off.

python -m tests.bench.metrics_overhead [ROUNDS]

CPU time and paired ratios keep the figure usable on a shared machine. The time of a store's server
is not included, so the ratio is an upper bound there.
"""

import statistics
import sys
import tempfile
import time

from tests import services

from taskmq import App, Config
from taskmq.observability.prometheus import WorkerMetrics
from taskmq.worker import Worker

JOBS = 5000


def drain(url, hook):
    with App(Config(transport=url)) as app:
        task = app.task(name="nothing")(lambda: None)
        app.submit_many([task.call() for _ in range(JOBS)])
        started = time.process_time()
        report = Worker(app, hook=hook).run_until_idle()
        assert report.succeeded == JOBS
        return time.process_time() - started


def ratio(url, number):
    """Alternate the order, because the store grows with each run."""
    order = (True, False) if number % 2 else (False, True)
    seconds = {is_on: drain(url, WorkerMetrics() if is_on else None) for is_on in order}
    return seconds[True] / seconds[False]


def main(rounds=8):
    with services.Redis() as redis, tempfile.TemporaryDirectory() as folder:
        for name, url in {"sqlite": f"sqlite:///{folder}/q.db", "redis": redis.url}.items():
            ratios = [ratio(url, number) for number in range(rounds)]
            median = statistics.median(ratios)
            print(f"{name}: median {median:.3f}, from {min(ratios):.3f} to {max(ratios):.3f}")


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
