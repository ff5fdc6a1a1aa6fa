"""What the safe defaults cost a submit, beside real Celery with and without its own option.

python -m tests.bench.safe_submits [--rounds 5] [--only SETUP]

Each run is a producer process on an empty store, without a worker. It times single submits, and
batches: a group in the Celery API, and ``submit_many`` in the native one. It also counts the
submits of 64 threads and of 64 coroutines. With Django, each call is one transaction that also
inserts a row. Ratios are the medians of the rounds' own ratios, and above 1 is faster.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from operator import truediv
from pathlib import Path
from statistics import median
from typing import NamedTuple

from tests import services
from tests.real_celery import celery_folder

BATCH, CALLERS = 500, 64
COLUMNS = ("one", f"{BATCH}", "threads", "coroutines")
CELERY = """
from celery import Celery, group
app = Celery("shop", broker={url!r})
app.conf.broker_transport_options = {options!r}
@app.task(name="mark")
def mark(number): ...
def one(): mark.delay(1)
def awaited(): return mark.adelay(1)
def many(): group(mark.s(number) for number in range({batch})).delay()
"""
NATIVE = """
from taskmq import App, Config
app = App(Config(transport={url!r}))
@app.task(name="mark")
def mark(number: int) -> None: ...
def one(): mark.delay(1)
def awaited(): return mark.adelay(1)
def many(): mark.submit_many([(number,) for number in range({batch})])
"""
DJANGO = """
import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
database = dict(ENGINE="django.db.backends.postgresql", HOST="127.0.0.1", PORT={port})
settings.configure(
    DATABASES=dict(default=dict(database, USER="postgres", NAME="postgres")),
    INSTALLED_APPS={apps!r},
    TASKMQ=dict(TRANSPORT={url!r}),
)
django.setup()
call_command("migrate", verbosity=0)
connection.cursor().execute("CREATE TABLE IF NOT EXISTS orders (total int)")
{program}
def with_an_order(submit):
    @transaction.atomic
    def run():
        connection.cursor().execute("INSERT INTO orders VALUES (1)")
        transaction.on_commit(submit) if {on_commit} else submit()
    return run
one, many = with_an_order(one), with_an_order(many)
"""
TIMING = f"""
import asyncio, json, statistics, time
from concurrent.futures import ThreadPoolExecutor
def milliseconds(call, count):
    times = []
    for _ in range(count):
        began = time.perf_counter()
        call()
        times.append(time.perf_counter() - began)
    return 1000 * statistics.median(times[count // 5 :])
def call_until(end):
    count = 0
    while time.perf_counter() < end:
        one()
        count += 1
    return count
async def await_until(end):
    count = 0
    while time.perf_counter() < end:
        await awaited()
        count += 1
    return count
def in_threads(pool, seconds):
    began = time.perf_counter()
    count = sum(pool.map(call_until, [began + seconds] * {CALLERS}))
    return 1000 * (time.perf_counter() - began) / count
async def in_coroutines():
    for seconds in 0.2, 0.7:
        began = time.perf_counter()
        count = sum(await asyncio.gather(*map(await_until, [began + seconds] * {CALLERS})))
    return 1000 * (time.perf_counter() - began) / count
figures = [milliseconds(one, 500), milliseconds(many, 5), float("nan"), float("nan")]
if "with_an_order" not in dir():
    with ThreadPoolExecutor({CALLERS}) as pool:
        figures[2] = [in_threads(pool, seconds) for seconds in (0.2, 0.7)][-1]
    if hasattr(mark, "adelay"):
        figures[3] = asyncio.run(in_coroutines())
print(json.dumps(figures))
"""


class Contestant(NamedTuple):
    program: str
    is_real_celery: bool = False


Setup = Iterator[Callable[[], dict[str, Contestant]]]
"""Yields a function that empties the store, and returns the contestants of one round."""


def celery(url: str, *, real: bool = False, **options: object) -> Contestant:
    return Contestant(CELERY.format(url=url, options=options, batch=BATCH), real)


def native(url: str) -> Contestant:
    return Contestant(NATIVE.format(url=url, batch=BATCH))


def on_redis(server: services.Redis) -> dict[str, Contestant]:
    server.flush()
    return {
        "native": native(server.url),
        "native, min_replicas=0": native(f"{server.url}?min_replicas=0"),
        "celery package": celery(server.url),
        "celery package, min_replicas=0": celery(server.url, min_replicas=0),
        "Celery": celery(server.url, real=True),
    }


@contextmanager
def redis_alone() -> Setup:
    with services.Redis() as server:
        yield lambda: on_redis(server)


@contextmanager
def redis_with_a_replica() -> Setup:
    with services.Redis() as server, services.Redis() as replica:
        services.replicate(server, replica)
        yield lambda: on_redis(server)


@contextmanager
def rabbitmq() -> Setup:
    def contestants() -> dict[str, Contestant]:
        url = server.create_vhost(uuid.uuid4().hex)
        return {
            "celery package": celery(url),
            "celery package, confirm_publish=False": celery(url, confirm_publish=False),
            "Celery": celery(url, real=True),
            "Celery, confirm_publish=True": celery(url, real=True, confirm_publish=True),
        }

    with services.RabbitMQ() as server:
        yield contestants


@contextmanager
def sqlite() -> Setup:
    def contestants() -> dict[str, Contestant]:
        url = f"sqlite:///{folder}/{uuid.uuid4().hex}"
        return {
            "native": native(f"{url}-safe.db"),
            "native, synchronous=normal": native(f"{url}-fast.db?synchronous=normal"),
            "Celery, sqla+sqlite": celery(f"sqla+{url}-celery.db", real=True),
        }

    with tempfile.TemporaryDirectory(dir=Path.cwd()) as folder:  # /tmp may be in memory
        yield contestants


@contextmanager
def postgres() -> Setup:
    def contestants() -> dict[str, Contestant]:
        unsynced = "?options=-c%20synchronous_commit%3Doff"
        return {
            "native": native(server.create_database(f"a{uuid.uuid4().hex}")),
            "native, synchronous_commit=off": native(
                server.create_database(f"a{uuid.uuid4().hex}") + unsynced
            ),
        }

    with services.Postgres(fsync=True) as server:
        yield contestants


@contextmanager
def django() -> Setup:
    def inside(each: Contestant, *apps: str, on_commit: bool) -> Contestant:
        values = {"port": database.port, "url": store.url, "apps": apps, "on_commit": on_commit}
        return each._replace(program=DJANGO.format(program=each.program, **values))

    def contestants() -> dict[str, Contestant]:
        store.flush()
        integration, plain = "taskmq.integrations.django", native(store.url)
        own_app = f"app = App(Config(transport={store.url!r}))"
        project = Contestant(plain.program.replace(own_app, f"from {integration} import app"))
        return {
            "native": inside(project, integration, on_commit=False),
            "native, on_commit": inside(plain, on_commit=True),
            "Celery, on_commit": inside(celery(store.url, real=True), on_commit=True),
        }

    with services.Postgres(fsync=True) as database, services.Redis() as store:
        yield contestants


SETUPS = {
    each.__name__: each
    for each in (redis_alone, redis_with_a_replica, rabbitmq, sqlite, postgres, django)
}


def measure(contestant: Contestant) -> list[float]:
    path = {"PYTHONPATH": str(celery_folder("5.6.3"))} if contestant.is_real_celery else {}
    command = [sys.executable, "-c", contestant.program + TIMING]
    return json.loads(subprocess.check_output(command, env=os.environ | path))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.safe_submits", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", action="append", choices=SETUPS)
    options = parser.parse_args()
    print(f"{'median milliseconds per call':<52}", *(f"{each:>10}" for each in COLUMNS))
    for name in options.only or SETUPS:
        rounds = defaultdict(list)
        with SETUPS[name]() as contestants:
            for _ in range(options.rounds):
                for label, contestant in contestants().items():
                    rounds[label].append(measure(contestant))
        print(name)
        for label, figures in rounds.items():
            _print_row(label, figures)
        for label, figures in rounds.items():
            ours = next(each for each in ("celery package", "native") if each in rounds)
            ours = "native" if label.startswith("native") else ours
            if label != ours:
                pairs = zip(figures, rounds[ours], strict=True)
                ratios = [list(map(truediv, *pair)) for pair in pairs]
                _print_row(f"{ours} / {label.removeprefix(ours + ', ')}", ratios)


def _print_row(label: str, rounds: list[list[float]]) -> None:
    medians = map(median, zip(*rounds, strict=True))
    print(f"  {label:<50}", *(f"{each:10.3f}" for each in medians), flush=True)


if __name__ == "__main__":
    main()
