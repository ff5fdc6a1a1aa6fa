"""The cost of metrics: CPU time to drain no-op jobs with metrics on, divided by that with them off.

python -m tests.bench.metrics_overhead [ROUNDS]

It also prints the hook's share of the CPU time within a run, which varies much less on a shared
machine. The CPU time of the Redis server is not included.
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


class TimedMetrics(WorkerMetrics):
    seconds = 0.0

    def on_outcomes(self, worker, outcomes):
        self.timed(super().on_outcomes, worker, outcomes)

    def on_settled(self, worker, settlements):
        self.timed(super().on_settled, worker, settlements)

    def timed(self, method, *arguments):
        started = time.thread_time()
        method(*arguments)
        self.seconds += time.thread_time() - started


def drain(url, hook):
    with App(Config(transport=url)) as app:
        task = app.task(name="nothing")(lambda: None)
        app.submit_many([task.call() for _ in range(JOBS)])
        started = time.process_time()
        report = Worker(app, hook=hook).run_until_idle()
        assert report.succeeded == JOBS
        return time.process_time() - started


def measure(url, number):
    """The paired ratio and the hook's share. The order alternates, because the store grows."""
    hook = TimedMetrics()
    order = (hook, None) if number % 2 else (None, hook)
    seconds = {each: drain(url, each) for each in order}
    return seconds[hook] / seconds[None], hook.seconds / seconds[hook]


def main(rounds=20):
    with services.Redis() as redis, tempfile.TemporaryDirectory() as folder:
        for name, url in {"sqlite": f"sqlite:///{folder}/q.db", "redis": redis.url}.items():
            ratios, shares = zip(*(measure(url, number) for number in range(rounds)), strict=True)
            low, median, high = statistics.quantiles(ratios)
            print(
                f"{name}: on/off {median:.3f} (quartiles {low:.3f} to {high:.3f}), "
                f"in the hook {statistics.median(shares):.1%}"
            )


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
