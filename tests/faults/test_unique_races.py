"""Producers race on unique keys while workers are killed.

Longer than in CI: ``UNIQUE_KILLS=20 pytest tests/faults/test_unique_races.py -s``.
"""

import os
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.faults.crew import Crew

from taskmq import App, Config
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter
from taskmq.states import JobState

pytestmark = pytest.mark.stores

KILLS = int(os.environ.get("UNIQUE_KILLS", "1"))
KEYS, PRODUCERS = 100, 8

APP = """
from taskmq import App, Config
from tests.faults.test_unique_races import define

app = define(App(Config.from_env()))
"""


def note(key):
    descriptor = os.open("effects", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.write(descriptor, f"{key}@{time.monotonic()}\n".encode())
    os.close(descriptor)


def define(app):
    options = {"unique": "{key}", "max_deliveries": 1000}
    app.task(name="unique", **options)(note)
    app.task(name="debounced", debounce=0.05, debounce_max_wait=0.3, **options)(note)
    return app


def produce(url, seed, stop):
    """Returns when the last call of each key began, and the number of calls."""
    chance, began, calls = random.Random(seed), {}, 0
    with define(App(Config(transport=url))) as app:
        while not stop.is_set():
            key = chance.randrange(KEYS)
            began[key] = time.monotonic()
            app.tasks["debounced" if key % 2 else "unique"].delay(key)
            calls += 1
            stop.wait(0.002)
    return began, calls


def keys_with_two_fresh_jobs(store):
    """A listing is not atomic on every store, so a pair counts only if it is fresh twice."""
    listed = store.find(JobFilter(states=frozenset({JobState.QUEUED}), limit=10_000))
    again = store.get([job.id for job in listed])
    fresh = [job for job in again if job and job.started_at is None]
    counts = Counter(load(job.envelope).unique.key for job in fresh)
    return [key for key, count in counts.items() if count > 1]


def last_runs(crew):
    runs = sorted((float(at), int(key)) for key, at in (e.split("@") for e in crew.effects()))
    return {key: at for at, key in runs}


def test_each_key_has_one_fresh_job_and_its_last_call_is_run(
    tmp_path, store_url, request, measured
):
    crew, stop, doubled = Crew(tmp_path, store_url, APP), threading.Event(), []
    request.addfinalizer(crew.close)
    with App(Config(transport=store_url)) as app, ThreadPoolExecutor(PRODUCERS) as threads:
        app.transport.paused()  # creates the schema

        def has_run(count):
            for producer in producers:
                if producer.done():
                    producer.result()  # raises what stopped it
            doubled.extend(keys_with_two_fresh_jobs(app.transport))
            return len(crew.effects()) >= count

        crew.hire()
        crew.hire()
        producers = [threads.submit(produce, store_url, seed, stop) for seed in range(PRODUCERS)]
        try:
            for kill in range(KILLS + 1):
                count = len(crew.effects()) + 2 * KEYS
                crew.wait(lambda count=count: has_run(count), "runs")
                if kill < KILLS:
                    crew.kill(random.Random(kill))
                    crew.hire()
        finally:
            stop.set()
    results = [each.result() for each in producers]
    last_calls = {key: max(began.get(key, 0) for began, _ in results) for key in range(KEYS)}

    def every_last_call_has_run():
        ran = last_runs(crew)
        return all(ran.get(key, 0) >= began for key, began in last_calls.items())

    crew.wait(every_last_call_has_run, "a run after the last call of every key")
    assert doubled == []
    measured(calls=sum(calls for _, calls in results), runs=len(crew.effects()), kills=KILLS)
