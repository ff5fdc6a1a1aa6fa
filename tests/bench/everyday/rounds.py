"""Compare taskmq with real Celery on one program: stored results, prefork and INFO logging.

python -m tests.bench everyday [--setup redis] [--rounds 3] [--tasks 4000]

redis      Redis as broker and result backend, 1 KB of arguments
rabbitmq   RabbitMQ with rpc:// results
django-db  Redis, with django-celery-results on PostgreSQL
sqlalchemy Redis, with Celery's database backend on PostgreSQL
otel       like redis, with OpenTelemetry's Celery instrumentation
mixed      like redis; tasks of 1 ms to 1 s keep 16 processes 80 % busy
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
from urllib.parse import urlsplit

from tests import services
from tests.bench.contestants.base import NOT_INHERITED
from tests.bench.environments import TOP, environment
from tests.bench.report import number

SETUPS = ("redis", "rabbitmq", "django-db", "sqlalchemy", "otel", "mixed")
REAL_CELERY = (
    "celery[redis]==5.7.0",
    "hiredis",
    "django-celery-results",
    "psycopg[binary]",
    "opentelemetry-instrumentation-celery",
    "opentelemetry-sdk",
    "sqlalchemy",
)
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
        command = [str(python), "-m", "tests.bench.everyday.driver", str(tasks)]
        return json.loads(subprocess.check_output(command, cwd=folder, env=inherited | variables))


def main(arguments: Sequence[str]) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench everyday", description=__doc__)
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    parser.add_argument("--setup", action="append", choices=SETUPS, help="default: all")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--tasks", type=int, default=4000)
    options = parser.parse_args(arguments)
    pythons = environment("everyday", REAL_CELERY), sys.executable
    print("| setup | figure | Celery | taskmq | Celery / taskmq |\n|---|---|--:|--:|--:|")
    for setup in options.setup or SETUPS:
        rounds = [
            [measure(python, setup, options.tasks) for python in pythons]
            for _ in range(options.rounds)
        ]
        for name in rounds[0][0]:
            pairs = [(theirs[name], ours[name]) for theirs, ours in rounds]
            medians = [number(statistics.median(side)) for side in zip(*pairs, strict=True)]
            ratio = statistics.median(theirs / ours for theirs, ours in pairs)
            print(f"| {setup} | {name} | {' | '.join(medians)} | {ratio:.2f} |", flush=True)
