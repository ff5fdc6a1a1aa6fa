"""How the cost of a bulk operation grows with its size, and how long it delays another client.

python -m tests.bench.bulk [--store redis,sqlite] [--sizes 1000,10000,100000] [--only purge]

Each figure is the CPU time of the server for one operation on a new store. SQLite and memory have
no server, so it is that of the calling thread. Meanwhile a second client submits and reserves a job
on another queue every 50 ms; "wait" is its slowest call. Linux only.
"""

from __future__ import annotations

import argparse
import logging
import math
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.bench.stores import Place, a_store

from taskmq.admin.control import revoke_where
from taskmq.admin.finished_jobs import purge_finished
from taskmq.errors import TransportError
from taskmq.jobs.envelope import Dependency, Envelope, Sealed, seal
from taskmq.jobs.ids import new_id
from taskmq.jobs.limits import Fair, Limit, Unique
from taskmq.plugins import open_transport
from taskmq.records import Failure, JobFilter
from taskmq.transport import Ack, DeadLetter, Reservation, Transport

STORES = "memory,sqlite,redis,redis-nolua,postgres"
MAX_GROWTH = 1.5
"""The cost per job of a batch, over that of a batch a tenth of its size."""
NEIGHBOUR_INTERVAL = 0.05
PAGE = 1000

Operation = Callable[[], object]
Scenario = Callable[[Transport, int], Operation]
"""Prepares a store for a size, and returns the operation to measure."""


def job(queue: str = "bulk", **fields: Any) -> Sealed:
    return seal(Envelope(v=1, id=new_id(), task="bulk.task", queue=queue, **fields), 1 << 20)


def wanted(queue: str, limit: int = 1) -> Reservation:
    return Reservation(queues={queue: 1}, worker="bulk", lease=3600.0, limit=limit)


def submit(fields_of: Callable[[str], dict[str, Any]]) -> Scenario:
    def prepare(store: Transport, size: int) -> Operation:
        batch = [job(**fields_of(f"user-{number}")) for number in range(size)]
        return lambda: store.enqueue(batch)

    return prepare


def purge(fields_of: Callable[[str], dict[str, Any]]) -> Scenario:
    def prepare(store: Transport, size: int) -> Operation:
        for start in range(0, size, PAGE):
            numbers = range(start, min(size, start + PAGE))
            store.enqueue([job(**fields_of(f"user-{number}")) for number in numbers])
        return lambda: store.purge("bulk")

    return prepare


def fan_out(store: Transport, size: int, *, fail_fast: bool = False) -> list[str]:
    """Store a workflow of one job, ``size`` dependents and a join. Returns the ids."""
    shared = {"workflow": new_id(), "fail_fast": fail_fast}
    first = job(feeds=True, **shared)
    after = (Dependency(first.envelope.id),)
    middle = [job(after=after, feeds=True, **shared) for _ in range(size)]
    join = job(after=tuple(Dependency(each.envelope.id) for each in middle), **shared)
    return [each.job_id for each in store.enqueue([first, *middle, join])]


def fail_first(store: Transport) -> Operation:
    (delivery,) = store.reserve(wanted("bulk"))
    return lambda: store.settle([DeadLetter(delivery, "error", Failure(type="ValueError"))])


def fail_fan_out(store: Transport, size: int) -> Operation:
    fan_out(store, size)
    return fail_first(store)


def fail_chain(store: Transport, size: int) -> Operation:
    workflow = new_id()
    steps = [job(workflow=workflow, feeds=True)]
    for _ in range(size):
        after = (Dependency(steps[-1].envelope.id),)
        steps.append(job(workflow=workflow, feeds=True, after=after))
    store.enqueue(steps)
    return fail_first(store)


def fail_fast(store: Transport, size: int) -> Operation:
    workflow = new_id()
    store.enqueue([job(workflow=workflow, fail_fast=True) for _ in range(size)])
    return fail_first(store)


def revoke_first(store: Transport, size: int) -> Operation:
    ids = fan_out(store, size)
    return lambda: store.revoke(ids[:1])


def revoke_all(store: Transport, size: int) -> Operation:
    ids = fan_out(store, size)
    return lambda: store.revoke(ids)


def revoke_workflow(store: Transport, size: int) -> Operation:
    workflow = new_id()
    store.enqueue([job(workflow=workflow) for _ in range(size)])
    return lambda: revoke_where(store, JobFilter(workflow=workflow))


def finished(store: Transport, size: int) -> Operation:
    for start in range(0, size, PAGE):
        store.enqueue([job() for _ in range(min(PAGE, size - start))])
        store.settle([Ack(each) for each in store.reserve(wanted("bulk", PAGE))])
    return lambda: purge_finished(store, math.inf)


SCENARIOS: dict[str, Scenario] = {
    "submit-key": submit(lambda user: {"key": user}),
    "submit-unique": submit(lambda user: {"unique": Unique(user)}),
    "submit-concurrency": submit(lambda user: {"limits": (Limit("concurrency", user),)}),
    "submit-fair": submit(lambda user: {"fair": Fair(user)}),
    "purge": purge(lambda _: {}),
    "purge-key": purge(lambda user: {"key": user}),
    "purge-finished": finished,
    "fail-fan-out": fail_fan_out,
    "fail-chain": fail_chain,
    "fail-fast": fail_fast,
    "revoke-first": revoke_first,
    "revoke-all": revoke_all,
    "revoke-workflow": revoke_workflow,
}
NEED_LUA = ("submit-concurrency", "submit-fair")


def cpu_seconds(pid: int | None) -> float:
    """Of a process and its children, ended ones included; without a process, of this thread."""
    if pid is None:
        return time.thread_time()
    ended = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[13:15]
    seconds = sum(map(int, ended)) / os.sysconf("SC_CLK_TCK")
    for each in (pid, *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()):
        with suppress(OSError):
            threads = Path(f"/proc/{each}/task").glob("*/schedstat")
            seconds += sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9
    return seconds


@contextmanager
def neighbour(store: Transport) -> Iterator[list[float]]:
    """Use another queue meanwhile, and collect the duration of each call."""
    waits, stop = [0.0], threading.Event()
    calls = (lambda: store.enqueue([job("other")]), lambda: store.reserve(wanted("other")))

    def work() -> None:
        while not stop.wait(NEIGHBOUR_INTERVAL):
            for call in calls:
                started = time.monotonic()
                with suppress(TransportError):
                    call()
                waits.append(time.monotonic() - started)

    for call in calls:  # connects, and loads the scripts
        call()
    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield waits
    finally:
        stop.set()
        thread.join()


@dataclass(frozen=True)
class Cost:
    cpu: float
    wait: float


def measure(place: Place, scenario: Scenario, size: int) -> Cost:
    url = place.new_url()
    with closing(open_transport(url)) as store, closing(open_transport(url)) as other:
        operation = scenario(store, size)
        with neighbour(store if url.startswith("memory") else other) as waits:
            before = cpu_seconds(place.server)
            operation()
            cpu = cpu_seconds(place.server) - before
        return Cost(cpu, max(waits))


def row(place: Place, scenario: Scenario, sizes: list[int], rounds: int) -> tuple[str, bool]:
    """The figures for each size, and whether they grow linearly."""
    cells, is_linear, previous = [], True, None
    for size in sizes:
        try:
            costs = [measure(place, scenario, size) for _ in range(rounds)]
        except TransportError as error:
            return "  ".join([*cells, f"{size:,}: {error}"]), False
        cost = min(costs, key=lambda each: each.cpu)
        cell = f"{size:,}: {cost.cpu:.3f} s, wait {cost.wait:.2f} s"
        if previous is not None:
            growth = cost.cpu / previous[1]
            is_linear &= growth <= MAX_GROWTH * size / previous[0]
            cell += f" ({growth:.1f} x)"
        cells.append(cell.ljust(40))
        previous = size, cost.cpu
    return "  ".join(cells).rstrip(), is_linear


def main(argv: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--store", default=STORES, help="default: %(default)s")
    parser.add_argument("--sizes", default="1000,10000,100000", help="default: %(default)s")
    parser.add_argument("--only", default="", help=f"prefixes of: {', '.join(SCENARIOS)}")
    parser.add_argument("--rounds", type=int, default=1, help="report the cheapest of this many")
    arguments = parser.parse_args(argv)
    sizes = [int(each) for each in arguments.sizes.split(",")]
    names = [name for name in SCENARIOS if name.startswith(tuple(arguments.only.split(",")))]
    if not names:
        parser.error(f"--only {arguments.only} selects no operation")
    logging.getLogger("taskmq").setLevel(logging.ERROR)
    failures = 0
    for store in arguments.store.split(","):
        if store not in STORES.split(","):
            parser.error(f"--store takes {STORES}, got {store!r}")
        with a_store(store, fsync=False) as place:
            for name in names:
                if store == "redis-nolua" and name in NEED_LUA:
                    continue
                text, is_linear = row(place, SCENARIOS[name], sizes, arguments.rounds)
                failures += not is_linear
                print(f"{store:12}{name:20}{text}{'' if is_linear else '  MISSED'}", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    raise SystemExit(main())
