"""Run the contestants of each group in turn, each on an empty store."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from itertools import groupby, product
from pathlib import Path

import kombu
from tests import services
from tests.bench.environments import TOP
from tests.bench.stores import Place, a_store

from .lineup import NATIVE, Group, interpreter_of
from .order import MAX_JOBS, Measurements, Order


@dataclass(frozen=True)
class Result:
    """One contestant in one round."""

    group: str
    contestant: str
    round: int
    measured: Measurements


def run_rounds(
    groups: Sequence[Group], rows: list[str], rounds: int, seconds: float
) -> Iterator[Result]:
    """Only one store runs at a time. Every second round reverses the order of a group."""
    previous: dict[tuple[Group, str], dict[str, float]] = {}
    for store, on_store in groupby(groups, lambda group: group.store):
        with ExitStack() as stack:
            place = stack.enter_context(a_store(store))
            stack.enter_context(place.at_rest())  # no vacuum of another contestant's tables
            state = stack.enter_context(a_store("redis")) if store == "rabbitmq" else None
            for group, number in product(on_store, range(rounds)):
                names = [*group.ours, *group.peers]
                for name in reversed(names) if number % 2 else names:
                    began = time.monotonic()
                    url = place.new_url() if state is None else _rabbitmq_url(place, state, name)
                    analyze = _analyze_command(url) if store == "postgres" else []
                    expected = previous.get((group, name), {})
                    order = Order(rows, seconds, place.server, analyze, expected)
                    measured = measure(name, url, order, stores_results=group.stores_results)
                    previous[group, name] = measured.figures
                    outcome = measured.error or f"{time.monotonic() - began:.1f} s"
                    print(f"{group.title}, round {number + 1}, {name}: {outcome}", file=sys.stderr)
                    yield Result(group.title, name, number, measured)


def measure(name: str, url: str, order: Order, *, stores_results: bool) -> Measurements:
    """Run one contestant. It inherits no settings, and its output is shown only if it fails."""
    with tempfile.TemporaryDirectory(prefix="taskmq-bench-") as folder:
        executions, report, log = (Path(folder, each) for each in ("executions", "report", "log"))
        executions.touch()
        os.truncate(executions, MAX_JOBS)
        variables = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(TOP),
            "COREDIS_OPTIMIZED": "true",  # streaq's client skips its checks of arguments
            "BENCH_CONTESTANT": name,
            "BENCH_STORE_URL": url,
            "BENCH_STORES_RESULTS": "1" if stores_results else "",
            "BENCH_EXECUTIONS": str(executions),
        }
        command = interpreter_of(name), "-m", f"{__package__}.run", json.dumps(asdict(order))
        with log.open("w") as output:
            code = subprocess.call(
                [*command, report], cwd=folder, env=variables, stdout=output, stderr=output
            )
        measured = Measurements(error=f"the producer exited with code {code}")
        if report.exists():
            measured = Measurements(**json.loads(report.read_text()))
        if measured.error:
            print(log.read_text()[-4000:], file=sys.stderr)
    return measured


def _analyze_command(url: str) -> list[str]:
    return [str(services.find_program("psql")), url, "--no-psqlrc", "--command", "ANALYZE"]


def _rabbitmq_url(rabbitmq: Place, state: Place, name: str) -> str:
    """The native API keeps its jobs in Redis. repid does not declare its queue, and can use only
    the default virtual host."""
    url = rabbitmq.new_url().partition("?")[0]
    if name == "repid":
        url = url.rpartition("/")[0]
    with kombu.Connection(url) as connection:
        version = connection.connection.server_properties["version"]
        if int(version.partition(".")[0]) < 4:
            raise OldRabbitMQ(
                f"repid needs RabbitMQ 4, and this is {version}: "
                "set TEST_SERVERS to the folders of a newer one and its Erlang"
            )
        queue = kombu.Queue("repid").bind(connection)
        queue.delete()
        queue.declare()
    return f"{url}?state={state.new_url()}" if name == NATIVE else url


class OldRabbitMQ(Exception):
    """The server does not speak AMQP 1.0."""
