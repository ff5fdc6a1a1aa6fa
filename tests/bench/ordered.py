"""How the CPU time of ordered jobs grows with their number, and what they cost plain jobs.

python -m tests.bench.ordered [STORES] [JOBS]

It submits and runs a tenth of JOBS and then JOBS: with ten jobs for each key, and on one key. Times
are those of the client and the server together. Linux only.
"""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path

from tests.bench.stores import a_store

from taskmq import App, Config
from taskmq.worker import Worker

MAX_GROWTH = 15
BATCH = 1000


def tree_seconds(pid):
    """The CPU time of a process and its children, including those that have exited."""
    ticks = 0
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            fields = stat.read_text().rpartition(")")[2].split()
            if str(pid) in (stat.parent.name, fields[1]):
                ticks += sum(map(int, fields[11:15]))
    return ticks / os.sysconf("SC_CLK_TCK")


def cost(place, url, jobs, keys):
    """CPU seconds to submit and run the jobs. Without keys, they are plain."""
    ran = []
    policy = {"concurrency_key": "{key}", "ordered": True} if keys else {}
    calls = [(number % (keys or 1), number) for number in range(jobs)]
    with App(Config(transport=url, concurrency=4)) as app:
        task = app.task(name="post", **policy)(lambda key, number: ran.append((key, number)))
        app.transport.stats()
        before = tree_seconds(place.server) + time.process_time()
        for start in range(0, jobs, BATCH):
            task.submit_many(calls[start : start + BATCH])
        Worker(app).run_until_idle()
        seconds = time.process_time() + tree_seconds(place.server) - before
    assert sorted(ran, key=lambda call: call[0] if keys else call) == sorted(calls)
    return seconds


def main(stores="memory,sqlite,redis,postgres", jobs="100000"):
    sizes = int(jobs) // 10, int(jobs)
    worst = 0
    for name in stores.split(","):
        with a_store(name, fsync=False) as place:
            cost(place, place.new_url(), 10, 1)  # imports and scripts
            for shape, keys_of in (("many keys", lambda n: n // 10), ("one key", lambda n: 1)):
                small, large = (cost(place, place.new_url(), n, keys_of(n)) for n in sizes)
                worst = max(worst, large / small)
                print(
                    f"{name}, {shape}: {small:.2f} s, {large:.2f} s, {large / small:.1f} x",
                    flush=True,
                )
            alone = cost(place, place.new_url(), sizes[1], 0)
            cost(place, url := place.new_url(), 10, 1)
            ratio = cost(place, url, sizes[1], 0) / alone
            print(
                f"{name}, plain: {alone:.2f} s, and {ratio:.2f} x that after ordered jobs",
                flush=True,
            )
    return worst > MAX_GROWTH


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
