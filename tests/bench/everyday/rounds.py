"""Compare taskmq with real Celery on one program: stored results, prefork and INFO logging.

python -m tests.bench everyday [--setup redis] [--rounds 5] [--tasks 4000] [--plot chart.png]

redis      Redis as broker and result backend, 1 KB of arguments
rabbitmq   RabbitMQ with rpc:// results
django-db  Redis, with django-celery-results on PostgreSQL
sqlalchemy Redis, with Celery's database backend on PostgreSQL
otel       like redis, with OpenTelemetry's Celery instrumentation
mixed      like redis; tasks of 1 ms to 1 s keep 16 processes 80 % busy
bare       like redis, but the control is a bare loop (bare_loop.py) instead of Celery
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

SETUPS = ("redis", "rabbitmq", "django-db", "sqlalchemy", "otel", "mixed", "bare", "counts")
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
        "publish (ms)": 3,
        "drain (ms)": 4.5,
        "drain with -E (ms)": 4.5,
        "round trip (ms)": 1.2,
        "chain of 50 (ms)": 2,
        "chord of 500 (ms)": 4,
    },
    "bare": {"drain (ms)": 0.5},
}
"""The least that the control's figure should be, as a multiple of ours."""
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
        if setup == "bare":
            variables["BENCH_BACKEND"] = variables["BENCH_BROKER"]
        if setup == "django-db":
            url = urlsplit(stack.enter_context(services.Postgres()).create_database("bench"))
            database = f"NAME=bench HOST={url.hostname} PORT={url.port} USER={url.username}"
            variables |= {"BENCH_BACKEND": "django-db", "BENCH_DATABASE": database}
        if setup == "sqlalchemy":
            url = urlsplit(stack.enter_context(services.Postgres()).create_database("bench"))
            variables["BENCH_BACKEND"] = url._replace(scheme="db+postgresql+psycopg").geturl()
        yield variables


def measure(python: object, setup: str, tasks: int, **further: str) -> Figures:
    inherited = {name: value for name, value in os.environ.items() if name != NOT_INHERITED}
    with servers(setup) as variables, tempfile.TemporaryDirectory() as folder:
        variables |= {"BENCH_SETUP": setup, "PYTHONPATH": str(TOP), **further}
        module = "counts" if setup == "counts" else "driver"
        command = [str(python), "-m", f"tests.bench.everyday.{module}", str(tasks)]
        return json.loads(subprocess.check_output(command, cwd=folder, env=inherited | variables))


def measure_control(setup: str, tasks: int) -> Figures:
    if setup == "bare":
        return measure(sys.executable, setup, tasks, BENCH_BARE_LOOP="1")
    return measure(environment("everyday", REAL_CELERY), setup, tasks)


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
    print("| setup | figure | control | taskmq | control / taskmq | range | target |")
    print("|---|---|--:|--:|--:|--:|--:|")
    for setup in options.setup or SETUPS:
        rounds = [
            (measure_control(setup, options.tasks), measure(sys.executable, setup, options.tasks))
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
