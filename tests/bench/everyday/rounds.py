"""Compare taskmq with real Celery on one program: stored results, prefork and INFO logging.

python -m tests.bench everyday [--setup redis] [--rounds 5] [--tasks 4000] [--plot chart.png]

redis      Redis as broker and result backend, 1 KB of arguments
rabbitmq   RabbitMQ with rpc:// results
django-db  Redis, with django-celery-results on PostgreSQL
sqlalchemy Redis, with Celery's database backend on PostgreSQL
otel       like redis, with OpenTelemetry's Celery instrumentation
mixed      like redis; tasks of 1 ms to 1 s keep 16 processes 80 % busy
counts     like redis; thread switches, system calls and requests of one round trip
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from urllib.parse import urlsplit

from tests import services
from tests.bench.contestants.base import NOT_INHERITED
from tests.bench.environments import TOP, environment
from tests.bench.report import number

from .chart import draw

SETUPS = ("redis", "rabbitmq", "django-db", "sqlalchemy", "otel", "mixed", "counts")
REAL_CELERY = (
    "celery[redis]==5.7.0",
    "hiredis",
    "django-celery-results",
    "psycopg[binary]",
    "opentelemetry-instrumentation-celery",
    "opentelemetry-sdk",
    "sqlalchemy",
    # kombu and billiard import these if they are installed, as they are beside taskmq.
    "cffi",
    "msgpack",
    "psutil",
    "pyyaml",
)
TARGETS = {
    "redis": {
        "publish (ms)": 4,
        "drain (ms)": 8,
        "drain with -E (ms)": 6,
        "round trip (ms)": 2,
        "chain of 50 (ms)": 3,
        "chord of 500 (ms)": 6,
    },
    "rabbitmq": {
        "publish (ms)": 1.5,
        "drain (ms)": 3,
        "round trip (ms)": 1.5,
        "worker memory (MiB)": 1,
    },
    **{setup: {"round trip (ms)": 1.2} for setup in ("otel", "django-db", "sqlalchemy")},
}
"""The least that Celery's figure should be, as a multiple of ours."""
Figures = dict[str, float]


@contextmanager
def servers(setup: str) -> Iterator[dict[str, str]]:
    """New servers, as the environment variables that name them."""
    with ExitStack() as stack:
        if setup == "rabbitmq":
            broker = stack.enter_context(services.RabbitMQ()).create_vhost("bench")
            yield {"BENCH_BROKER": broker, "BENCH_BACKEND": "rpc://"}
            return
        address = f"redis://127.0.0.1:{stack.enter_context(services.Redis()).port}"
        variables = {"BENCH_BROKER": f"{address}/0", "BENCH_BACKEND": f"{address}/1"}
        if setup == "django-db":
            url = urlsplit(stack.enter_context(services.Postgres()).create_database("bench"))
            database = f"NAME=bench HOST={url.hostname} PORT={url.port} USER={url.username}"
            variables |= {"BENCH_BACKEND": "django-db", "BENCH_DATABASE": database}
        if setup == "sqlalchemy":
            url = urlsplit(stack.enter_context(services.Postgres()).create_database("bench"))
            variables["BENCH_BACKEND"] = url._replace(scheme="db+postgresql+psycopg").geturl()
        yield variables


def measure(python: object, setup: str, tasks: int) -> Figures:
    inherited = {name: value for name, value in os.environ.items() if name != NOT_INHERITED}
    with servers(setup) as variables, tempfile.TemporaryDirectory() as folder:
        variables |= {"BENCH_SETUP": setup, "PYTHONPATH": str(TOP)}
        module = "counts" if setup == "counts" else "driver"
        command = [str(python), "-m", f"tests.bench.everyday.{module}", str(tasks)]
        return json.loads(subprocess.check_output(command, cwd=folder, env=inherited | variables))


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench everyday", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--setup", action="append", choices=SETUPS, help="default: all")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=4000)
    parser.add_argument("--plot", type=Path, help="draw the speed ratios there; needs matplotlib")
    options = parser.parse_args(arguments)
    if options.plot is not None and find_spec("matplotlib") is None:
        parser.error("--plot needs matplotlib: pip install matplotlib")
    speeds: dict[tuple[str, str], list[float]] = {}
    pythons = environment("everyday", REAL_CELERY), sys.executable
    print("| setup | figure | Celery | taskmq | Celery / taskmq | range | target |")
    print("|---|---|--:|--:|--:|--:|--:|")
    for setup in options.setup or SETUPS:
        rounds = [
            [measure(python, setup, options.tasks) for python in pythons]
            for _ in range(options.rounds)
        ]
        for name in rounds[0][0]:
            pairs = [(theirs[name], ours[name]) for theirs, ours in rounds]
            medians = [number(statistics.median(side)) for side in zip(*pairs, strict=True)]
            ratios = [theirs / ours for theirs, ours in pairs]
            spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
            target = TARGETS.get(setup, {}).get(name, "")
            cells = setup, name, *medians, f"{statistics.median(ratios):.2f}", spread, str(target)
            print(f"| {' | '.join(cells)} |", flush=True)
            if name.endswith(" (ms)"):
                speeds[setup, name.removesuffix(" (ms)")] = ratios
    if options.plot is not None:
        draw(speeds, options.plot)
