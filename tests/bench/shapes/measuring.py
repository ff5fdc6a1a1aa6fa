"""Run a cell on an empty store, and measure its client, its server and the traffic between."""

from __future__ import annotations

import json
import os
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import asdict, dataclass
from itertools import count
from pathlib import Path

import psycopg
import redis
from tests import real_celery, services
from tests.bench.processes import precise_cpu_seconds, server_seconds

from taskmq.plugins import open_transport

from .cells import BEGIN, Cell

TOP = Path(__file__).parents[3]


@dataclass
class Cost:
    cpu: float = 0.0
    requests: int = 0
    bytes: int = 0
    memory: int = 0
    error: str = ""
    seconds: float = 0.0


class Store:
    """The memory store, whose memory is the client's own. The others extend it."""

    server: services.Service | None = None

    def __init__(self, stack: ExitStack) -> None:
        pass

    def empty(self) -> str:
        """The URL of an empty store."""
        return "memory://"

    def used(self) -> int | None:
        """The most bytes that the store has taken up so far."""
        return None

    def cpu(self) -> float:
        return server_seconds(self.server.pid) if self.server else 0.0


class SQLite(Store):
    def __init__(self, stack: ExitStack) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="taskmq-bench-")))
        self._files = (folder / f"{number}.db" for number in count())

    def empty(self) -> str:
        self._file = next(self._files)
        return _with_schema(f"sqlite:///{self._file}")

    def used(self) -> int:
        with closing(sqlite3.connect(self._file)) as db:
            query = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
            return db.execute(query).fetchone()[0]


class Redis(Store):
    """A new server for each run, because only a restart resets its peak."""

    def __init__(self, stack: ExitStack) -> None:
        self._servers = stack.enter_context(ExitStack())

    def empty(self) -> str:
        self._servers.close()
        self.server = self._servers.enter_context(services.Redis())
        return self.server.url

    def flush(self) -> None:
        self.server.cli("FLUSHALL")

    def used(self) -> int:
        with redis.Redis.from_url(self.server.url, socket_timeout=None) as client:
            return client.info("memory")["used_memory_peak"]


class SharedRedis(Store):
    """One server for all runs, which is faster if its memory is of no interest."""

    def __init__(self, stack: ExitStack) -> None:
        self.server = stack.enter_context(services.Redis())

    def empty(self) -> str:
        self.server.cli("FLUSHALL")
        return self.server.url


class Postgres(Store):
    def __init__(self, stack: ExitStack) -> None:
        self.server = stack.enter_context(services.Postgres(fsync=False))
        self._url = _with_schema(self.server.create_database("template_of_shapes"))
        self._admin = stack.enter_context(psycopg.connect(self.server.url, autocommit=True))

    def empty(self) -> str:
        self._admin.execute("DROP DATABASE IF EXISTS shapes WITH (FORCE)")
        self._admin.execute("CREATE DATABASE shapes TEMPLATE template_of_shapes")
        return self._url.replace("template_of_shapes", "shapes")

    def used(self) -> int:
        return self._admin.execute("SELECT pg_database_size('shapes')").fetchone()[0]


class RabbitMQ(SQLite):
    """With SQLite as the state store."""

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self.server = stack.enter_context(services.RabbitMQ())

    def empty(self) -> str:
        state = super().empty()
        return f"{self.server.create_vhost(self._file.stem)}?state={state}"

    def cpu(self) -> float:
        return precise_cpu_seconds(self.server.pid)


KINDS = {
    "memory": Store,
    "sqlite": SQLite,
    "redis": Redis,
    "postgres": Postgres,
    "rabbitmq": RabbitMQ,
}


def _with_schema(url: str) -> str:
    with closing(open_transport(url)) as transport:
        transport.stats()
    return url


class Bench:
    """Starts each store and each client process when it is first needed."""

    def __init__(self, stack: ExitStack, seconds: int, kinds: dict[str, type[Store]]) -> None:
        self._stack, self._seconds, self._kinds = stack, seconds, kinds
        self._stores: dict[str, Store] = {}
        self._children: dict[tuple[str, bool], subprocess.Popen[str]] = {}

    def cost(self, cell: Cell, size: int, *, on_real_celery: bool = False) -> Cost:
        if cell.store not in self._stores:
            self._stores[cell.store] = self._kinds[cell.store](self._stack)
        store, child = self._stores[cell.store], self._child(cell.program, on_real_celery)
        url = store.empty()
        if isinstance(store, Redis) and not on_real_celery:  # a server loads each script once
            self._run(child, store, cell, 1, url)
            store.flush()
        return self._run(child, store, cell, size, url)

    def _run(
        self, child: subprocess.Popen[str], store: Store, cell: Cell, size: int, url: str
    ) -> Cost:
        with services.Proxy(store.server) if store.server else nullcontext() as proxy:
            url = proxy.through(url) if proxy else url
            order = {"cell": asdict(cell), "size": size, "url": url, "seconds": self._seconds}
            print(json.dumps(order), file=child.stdin, flush=True)
            if (line := child.stdout.readline()) != BEGIN:
                return Cost(**json.loads(line))
            if proxy:
                proxy.round_trips = proxy.forwarded = 0
            cost = _measured(child, store)
            if proxy:
                cost.requests += proxy.round_trips
                cost.bytes += proxy.forwarded
        return cost

    def _child(self, program: str, on_real_celery: bool) -> subprocess.Popen[str]:
        if (program, on_real_celery) not in self._children:
            environment = dict(os.environ)
            if on_real_celery:
                environment["PYTHONPATH"] = str(real_celery.celery_folder(real_celery.CONTROL))
            child = subprocess.Popen(
                [sys.executable, "-m", f"{__package__}.child", program],
                cwd=TOP,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            self._children[program, on_real_celery] = self._stack.enter_context(child)
        return self._children[program, on_real_celery]


def _measured(child: subprocess.Popen[str], store: Store) -> Cost:
    """Let a client that is ready run, and add the server's time and the store's size."""
    used, cpu = store.used(), store.cpu()
    print(file=child.stdin, flush=True)
    cost = Cost(**json.loads(child.stdout.readline()))
    cost.cpu += max(0.0, store.cpu() - cpu)
    if used is not None and not cost.error:  # after a failure, the server may be stuck
        cost.memory = store.used() - used
    return cost


@contextmanager
def a_bench(seconds: int, **kinds: type[Store]) -> Iterator[Bench]:
    """A `Bench` whose runs may each take so many seconds. ``kinds`` replace some of `KINDS`."""
    with ExitStack() as stack:
        yield Bench(stack, seconds, KINDS | kinds)
