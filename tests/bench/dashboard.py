"""The dashboard's cost: each page on a small and a large store, and a viewer beside a worker.

python -m tests.bench.dashboard [--store redis] [--jobs 1000000]

The two stores take turns, and the CPU time of this process and of the store's server is compared,
so that other load on the machine matters little.
"""

import argparse
import statistics
import time
from contextlib import ExitStack, closing

import psutil
from starlette.testclient import TestClient

from taskmq import App, Config
from taskmq.records import Failure
from taskmq.transport import Ack, DeadLetter, Reservation
from taskmq.web import create_app
from taskmq.web.sampler import MIN_INTERVAL, REST_FACTOR
from taskmq.workflow import Workflow

from .stores import a_store

BATCH = 5000


def fill(app, count):
    """Of ``count`` jobs, 5 % are dead, 5 % have succeeded, and the rest are ready."""
    task = app.task(name="noop")(lambda *values: None)
    for start in range(0, count, BATCH):
        app.submit_many([task.call(n) for n in range(start, start + BATCH)])
    store, failure = app.transport, Failure(type="builtins.OSError", message="disk full")
    for _ in range(count // 10 // 1000):
        held = store.reserve(Reservation(queues={"default": 1}, worker="w", lease=60, limit=1000))
        dead = [DeadLetter(each, "error", failure) for each in held[::2]]
        store.settle([*dead, *(Ack(each) for each in held[1::2])])
    flow = Workflow("fan-in")
    flow.add(task, [flow.add(task, n) for n in range(50)])
    return {"job": task.delay().id, "workflow": flow.submit().id}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", default="sqlite", choices=("sqlite", "redis"))
    parser.add_argument("--jobs", type=int, default=1_000_000)
    options = parser.parse_args()
    with ExitStack() as stack:
        place, sides = stack.enter_context(a_store(options.store)), []

        def cost(function, *arguments, times=1):
            def cpu():
                server = sum(psutil.Process(place.server).cpu_times()[:2]) if place.server else 0
                return time.process_time() + server

            started = cpu()
            for _ in range(times):
                function(*arguments)
            return (cpu() - started) / times

        for count in (10_000, options.jobs):
            app = stack.enter_context(closing(App(Config(transport=place.beside()))))
            ids, dashboard = fill(app, count), create_app(app)
            client = TestClient(dashboard, "http://localhost", client=("127.0.0.1", 1))
            sides.append((stack.enter_context(client), ids, dashboard.state.sampler))
        for path in (
            "",
            "queues",
            "workers",
            "schedules",
            "jobs",
            "jobs?state=failed",
            "jobs?state=running",
            "jobs?task=absent",
            "jobs/{job}",
            "dead-letters",
            "workflows",
            "workflows/{workflow}",
        ):
            urls = [(client, f"/{path}".format(**ids)) for client, ids, _ in sides]
            for client, url in urls:
                client.get(url).raise_for_status()
            pairs = [[cost(client.get, url, times=3) for client, url in urls] for _ in range(5)]
            small, large = (statistics.median(each) * 1000 for each in zip(*pairs, strict=True))
            ratio = statistics.median(b / a for a, b in pairs)
            print(f"/{path:22} {small:6.1f} ms {large:6.1f} ms  ratio {ratio:.2f}")
        for (client, _, sampler), name in zip(sides, ("small", "large"), strict=True):
            sample, page = cost(sampler.sample, times=3), cost(client.get, "/", times=10)
            share = sample / max(MIN_INTERVAL, REST_FACTOR * sample) + page / MIN_INTERVAL
            print(
                f"{name} store: a sample takes {sample * 1000:.1f} ms; open overview: {share:.1%}"
            )
        drain(app, sides[1][0], options.jobs // 20)


def drain(app, client, count):
    """Paired drains of the large store. The viewer shares the process, which overstates it."""
    store, wanted = (
        app.transport,
        Reservation(queues={"default": 1}, worker="w", lease=60, limit=250),
    )

    def timed(is_viewed):
        started = viewed_at = time.process_time()
        if is_viewed:
            client.get("/")
        for _ in range(count // 250):
            store.settle([Ack(each) for each in store.reserve(wanted)])
            if is_viewed and time.process_time() - viewed_at > MIN_INTERVAL:
                client.get("/")
                viewed_at = time.process_time()
        return time.process_time() - started

    sampler, ratios = client.app.state.sampler, []
    for _ in range(7):
        sampler.stop()
        alone = timed(is_viewed=False)
        ratios.append(timed(is_viewed=True) / alone)
    print(f"drain with a viewer / without: {statistics.median(ratios):.3f}", sorted(ratios)[::6])


if __name__ == "__main__":
    main()
