"""The cost of encryption for each job: to submit it, and to run it and store its result.

python -m tests.bench.encryption [--store redis] [--rounds 7] [--bytes 100]
"""

import argparse
import time
from statistics import median

from cryptography.fernet import Fernet

from taskmq import App, Config
from taskmq.worker import Worker

from .stores import a_store

JOBS = 2000


def measure(url, keys, value):
    """Microseconds for each job, by workload."""
    with App(Config(transport=url, encryption_keys=keys)) as app:
        echo = app.task(name="echo")(lambda value: value)
        app.transport.stats()
        plain = [echo.call(value)] * JOBS
        keyed = [call.options(key=str(number)) for number, call in enumerate(plain)]
        workloads = {
            "submit": lambda: len(list(map(app.submit, plain))),
            "submit with a key": lambda: len(list(map(app.submit, keyed))),
            "submit_many": lambda: len(app.submit_many(plain)),
            "run": lambda: Worker(app).run_until_idle().succeeded,
        }
        times = {}
        for name, workload in workloads.items():
            started = time.perf_counter()
            count = workload()
            times[name] = (time.perf_counter() - started) / count * 1e6
        return times


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bytes", type=int, default=100, help="of the argument and the result")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--store", default="sqlite", choices=("sqlite", "redis", "postgres"))
    options = parser.parse_args()
    off, on = [], []
    sides = [(off, []), (on, [Fernet.generate_key()])]
    with a_store(options.store) as place:
        for _ in range(options.rounds):
            sides.reverse()
            for runs, keys in sides:
                runs.append(measure(place.new_url(), keys, "x" * options.bytes))
    for name in off[0]:
        pairs = [(a[name], b[name]) for a, b in zip(off, on, strict=True)]
        ratio, added = median(b / a for a, b in pairs), median(b - a for a, b in pairs)
        print(f"{name}: on/off {ratio:.2f}, {added:+.0f} µs for each job")


if __name__ == "__main__":
    main()
