"""Run mixed jobs on SQLite, Redis and PostgreSQL at once, with faults, and audit the outcome.

Each store has three workers. One is never killed, so that its memory can be followed; the other
two have skewed clocks and are killed in turn. The server is killed and restarted now and then.
"""

import argparse
import contextlib
import os
import random
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
from tests import services
from tests.launcher import Process
from tests.soak.growth import FLAT, growth

from taskmq import App, Config
from taskmq.errors import TransportError

KINDS = {"plain": 900, "flaky": 60, "reject": 15, "garble": 15, "slow": 8, "gil": 2}
PER_SECOND, KILL_EVERY, RESTART_EVERY, DRAIN_SECONDS = 20, 30, 150, 120


class Soak:
    def __init__(self, name, folder, server):
        self.name, self.folder, self.server = name, folder, server
        self.url = server.url if server else f"sqlite:///{folder}/jobs.db"
        self.app = App(Config(transport=self.url, result_ttl=30))
        self.work = self.app.task(name="work", max_deliveries=50)(lambda *args: None)
        self.draw = random.Random(name)
        self.workers = {}
        self.sent = self.kills = self.restarts = 0
        self.memory, self.size = [], []

    def start_worker(self, number):
        # SQLite's clock is the host's, so its processes cannot disagree.
        skew = (0, -90, 90)[number] if self.server else 0
        pool = ("threads", "processes", "threads")[number]
        variables = {"TASKMQ_TRANSPORT": self.url, "SOAK_LEDGER": str(self.folder / "ledger")}
        command = [sys.executable, "-m", "taskmq", "-A", "tests.soak.tasks", "worker"]
        self.workers[number] = Process(
            [*command, "--pool", pool, "-c", "3"],
            env={**os.environ, **variables, "SOAK_SKEW": str(skew)},
            log=self.folder / "workers.log",
        )

    def submit(self):
        kinds = self.draw.choices(list(KINDS), list(KINDS.values()), k=PER_SECOND)
        calls = [
            self.work.call(n, kind, "x" * 500).options(
                id=f"job{n}", eta=self.draw.choice([0, 0, 3])
            )
            for n, kind in enumerate(kinds, self.sent)
        ]
        self.app.submit_many(calls)
        self.sent += len(calls)

    def inject_faults(self, second):
        if second % KILL_EVERY == 0:
            number = 1 + self.kills % 2
            self.workers[number].kill()
            self.start_worker(number)
            self.kills += 1
        if self.server and second % RESTART_EVERY == 0:
            self.server.kill()
            self.server.start()
            self.restarts += 1

    def store_bytes(self):
        if self.name == "redis":
            return int(self.server.cli("INFO", "memory").split("used_memory:")[1].split()[0])
        if self.name == "postgres":
            return int(self.server.query("SELECT pg_database_size(current_database())"))
        return (self.folder / "jobs.db").stat().st_size

    def unfinished(self):
        stats = self.app.transport.stats()
        return sum(q.ready + q.delayed + q.running + q.waiting + q.held for q in stats)

    def run(self, seconds):
        self.app.transport.stats()
        for number in range(3):
            self.start_worker(number)
        began, second = time.monotonic(), 0
        while time.monotonic() - began < seconds:
            second += 1
            with contextlib.suppress(TransportError):  # the same ids are sent again
                self.submit()
            if second % 10 == 0:
                self.memory.append(psutil.Process(self.workers[0].pid).memory_info().rss)
                self.size.append(self.store_bytes())
            self.inject_faults(second)
            time.sleep(max(0.0, began + second - time.monotonic()))
        deadline = time.monotonic() + DRAIN_SECONDS
        while self.unfinished() and time.monotonic() < deadline:
            time.sleep(1)

    def audit(self):
        """Prints the figures; whether all is well."""
        ran = (self.folder / "ledger").read_text().split()
        lost, stranded = len(set(range(self.sent)) - set(map(int, ran))), self.unfinished()
        memory, size = growth(self.memory), growth(self.size)
        print(
            f"{self.name}: {self.sent:,} jobs, {self.kills} worker kills, {self.restarts} server "
            f"restarts; {lost} lost, {stranded} stranded, {len(ran) - len(set(ran))} duplicates; "
            f"worker memory {self.memory[-1] >> 20} MiB (x{memory:.2f}), "
            f"store {self.size[-1] >> 20} MiB (x{size:.2f})"
        )
        return not lost and not stranded and max(memory, size) <= FLAT

    def close(self):
        for worker in self.workers.values():
            worker.close()
        self.app.close()


SERVERS = {
    "sqlite": contextlib.nullcontext,
    "redis": lambda: services.Redis({"appendonly": "yes"}),
    "postgres": services.Postgres,
}


def soak(name, seconds):
    with (
        tempfile.TemporaryDirectory(prefix="taskmq-soak-") as folder,
        SERVERS[name]() as server,
        contextlib.closing(Soak(name, Path(folder), server)) as run,
    ):
        run.run(seconds)
        return run.audit()


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=20, help="at least 1 (20)")
    parser.add_argument("--store", action="append", choices=list(SERVERS), help="(all)")
    arguments = parser.parse_args()
    seconds = 60 * max(1, arguments.minutes)
    with ThreadPoolExecutor() as pool:
        outcomes = list(pool.map(lambda name: soak(name, seconds), arguments.store or SERVERS))
    return int(not all(outcomes))


if __name__ == "__main__":
    sys.exit(main())
