"""Measure one setup with whichever ``celery`` this interpreter has, and print the figures as JSON.

Lower is better for every figure. It runs in an empty folder, on empty servers.
"""

import json
import math
import os
import random
import statistics
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import redis
from tests.bench.processes import proportional_bytes

from celery import chain, chord

from . import program
from .program import SETUP, STAMP, STAMPS, add_up, increment, pause, price

PATIENCE = 120
ROUND_TRIPS = 2000
"""The median of 200 varies by a quarter within one run."""
POLLED_DURATIONS = [tenths / 10 + 0.05 for tenths in range(10)]
"""Spread over two of Celery's polling intervals. With an empty task, or with one duration, a round
trip would show only whose poll is lucky."""
MIXED_SLOTS, MIXED_LOAD, MIXED_TASKS = 16, 0.8, 1000
SHORTEST, LONGEST = 0.001, 1.0


@contextmanager
def worker(*options, slots=2):
    Path(STAMPS).write_bytes(b"")
    command = [sys.executable, "-m", "celery", "-A", program.__name__, "worker", "-c", str(slots)]
    command += ["-l", "INFO", "-f", "worker.log", *options]
    if os.environ.get("BENCH_BARE_LOOP"):
        command = [sys.executable, "-m", f"{__package__}.bare_loop"]
    with Path("worker.out").open("w") as output:
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(PATIENCE)


def stamps(count, process):
    deadline = time.monotonic() + PATIENCE
    while Path(STAMPS).stat().st_size < count * STAMP.size:
        if process.poll() is not None or time.monotonic() > deadline:
            raise RuntimeError(f"the tasks did not run: {Path('worker.out').read_text()}")
        time.sleep(0.05)
    return sorted(value for (value,) in STAMP.iter_unpack(Path(STAMPS).read_bytes()))


def publish(count):
    """Milliseconds per task."""
    began = time.perf_counter()
    for number in range(count):
        price.delay({"number": number, "notes": "n" * 1000})
    return (time.perf_counter() - began) / count * 1000


def drain(count, process):
    """Milliseconds per task, from the first to the last."""
    times = stamps(count, process)
    return (times[-1] - times[0]) / (count - 1) * 1000


def latency(submit, expected, repeats):
    """The median milliseconds from submitting to having the result."""
    samples = []
    for _ in range(repeats):
        began = time.perf_counter()
        value = submit().get(timeout=PATIENCE)
        samples.append(time.perf_counter() - began)
        if value != expected:
            raise RuntimeError(f"got {value!r} instead of {expected!r}")
    return statistics.median(samples) * 1000


def polled_latency():
    """The mean milliseconds from submitting to having the result, of tasks that take time."""
    began = time.perf_counter()
    for seconds in POLLED_DURATIONS:
        pause.delay(time.monotonic(), seconds).get(timeout=PATIENCE)
    return (time.perf_counter() - began) / len(POLLED_DURATIONS) * 1000


def data_bytes():
    """The memory of all keys, without that of clients and scripts."""
    total = 0
    for url in (os.environ["BENCH_BROKER"], os.environ["BENCH_BACKEND"]):
        with redis.Redis.from_url(url) as client, client.pipeline(transaction=False) as batch:
            for key in client.scan_iter(count=1000):
                batch.memory_usage(key, samples=0)
            total += sum(filter(None, batch.execute()))
    return total


def throughput(count):
    figures = {"publish (ms)": publish(count)}
    if SETUP == "redis":
        figures["Redis per waiting task (bytes)"] = data_bytes() / count
    with worker() as process:
        figures["drain (ms)"] = drain(count, process)
        figures["worker memory (MiB)"] = proportional_bytes([process.pid]) / 2**20
        if SETUP == "redis":
            increment.delay(0).get(timeout=PATIENCE)
            figures["Redis per finished task (bytes)"] = data_bytes() / count
        if SETUP in ("django-db", "sqlalchemy"):
            figures["round trip, tasks of 0.05 to 0.95 s (ms)"] = polled_latency()
        else:
            figures["round trip (ms)"] = latency(lambda: increment.delay(1), 2, ROUND_TRIPS)
        if SETUP in ("redis", "otel"):
            members, steps = [increment.s(0)] * 500, [increment.s()] * 49
            figures["chord of 500 (ms)"] = latency(lambda: chord(members)(add_up.s()), 500, 3)
            figures["chain of 50 (ms)"] = latency(lambda: chain(increment.s(0), *steps)(), 50, 3)
    if SETUP == "redis":
        publish(count)
        with worker("-E") as process:
            figures["drain with -E (ms)"] = drain(count, process)
    return figures


def beside_bare_loop(count):
    publish(count)
    with worker() as process:
        return {
            "drain (ms)": drain(count, process),
            "round trip (ms)": latency(lambda: increment.delay(1), 2, 200),
        }


def mixed_load():
    """The wait before a task starts. Durations are log-uniform; arrivals are Poisson."""
    draw = random.Random(1)
    spread = math.log(LONGEST / SHORTEST)
    durations = [SHORTEST * math.exp(draw.random() * spread) for _ in range(MIXED_TASKS)]
    rate = MIXED_LOAD * MIXED_SLOTS / statistics.mean(durations)
    with worker(slots=MIXED_SLOTS) as process:
        increment.delay(0).get(timeout=PATIENCE)
        due = time.monotonic() + 1
        for seconds in durations:
            due += draw.expovariate(rate)
            time.sleep(max(0.0, due - time.monotonic()))
            pause.delay(time.monotonic(), seconds)
        waits = stamps(MIXED_TASKS, process)
    return {f"wait p{rank} (ms)": waits[len(waits) * rank // 100] * 1000 for rank in (50, 99)}


def main(count):
    if SETUP == "django-db":
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
    if SETUP == "otel":
        program.instrument()
    if SETUP == "mixed":
        print(json.dumps(mixed_load()))
    else:
        print(json.dumps(beside_bare_loop(count) if SETUP == "bare" else throughput(count)))


if __name__ == "__main__":
    main(int(sys.argv[1]))
