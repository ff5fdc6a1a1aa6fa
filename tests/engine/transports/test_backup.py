"""The commands of docs/howto/backup.md, run while a producer and a worker use the store."""

import itertools
import os
import re
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from tests import services
from tests.engine.admin.move_support import job, reserve, result_of
from tests.waiting import wait_for

from taskmq.plugins import open_transport
from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.transport import Ack

PAGE = Path(__file__).parents[3] / "docs/howto/backup.md"
LEASE = 0.5


def commands_of(heading):
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


@pytest.fixture
def shell(tmp_path, require_server):
    """Runs a block of the page, with the test's own addresses in place of the examples."""

    def run(block, replacements):
        for example, own in replacements.items():
            block = block.replace(example, own)
        assert not re.search(r"@db|//cache|/var/lib", block)
        programs = {line.split()[0] for line in block.splitlines()} - {"rm", "cp", "taskmq"}
        folders = [Path(sys.executable).parent, *(require_server(each).parent for each in programs)]
        path = os.pathsep.join([*map(str, folders), os.environ["PATH"]])
        environment = {**os.environ, "PATH": path}
        subprocess.run(
            ["bash", "-ec", block], cwd=tmp_path, env=environment, check=True, timeout=90
        )

    return run


def settle(store, deliveries):
    for delivery in deliveries:
        if delivery.job_id.startswith("second"):
            (first,) = delivery.inputs
            assert delivery.inputs[first].data.endswith(first.encode())
    store.settle([Ack(each, result_of(each)) for each in deliveries])


@contextmanager
def under_load(url):
    """Submits and runs pairs of dependent jobs. Yields the number of pairs stored before."""
    stopping, stored = threading.Event(), []

    def produce():
        for n in itertools.takewhile(lambda _: not stopping.is_set(), itertools.count()):
            store.enqueue(
                [job(f"first {n}", key=f"k{n}"), job(f"second {n}", after=[f"first {n}"])]
            )
            stored.append(n)

    def work():
        while not stopping.is_set():
            settle(store, reserve(store, 2, lease=LEASE))

    with closing(open_transport(url)) as store, ThreadPoolExecutor(2) as pool:
        store.enqueue([job("running", queue="b"), job("queued", queue="b")])
        (running,) = reserve(store, 1, queue="b", lease=LEASE, jobs=["running"])
        threads = [pool.submit(produce), pool.submit(work)]
        try:
            wait_for(lambda: len(stored) >= 50)
            yield len(stored)
        finally:
            stopping.set()
        for thread in threads:
            thread.result()
        settle(store, [running])
        store.revoke(["queued"])
        store.enqueue([job("too late")])


def assert_restored(url, pairs):
    with closing(open_transport(url)) as store:
        running, queued, late = store.get(["running", "queued", "too late"])
        assert (running.state, queued.state, late) == (JobState.RUNNING, JobState.QUEUED, None)
        new, repeated = store.enqueue([job("new"), job("again", key="k0")])
        assert (new.created, repeated.job_id) == (True, "first 0")

        def is_drained():
            for queue in "ab":
                settle(store, reserve(store, queue=queue))
            return not any(q.ready + q.running + q.waiting + q.delayed for q in store.stats())

        wait_for(is_drained)
        jobs = store.find(JobFilter(limit=1_000_000))
    assert {each.state for each in jobs} == {JobState.SUCCEEDED}
    ids = [each.id for each in jobs]
    found = (len(ids) - 3) // 2
    assert found >= pairs
    middle = [f"{name} {n}" for n in range(found) for name in ("first", "second")]
    assert ids == ["running", "queued", *middle, "new"]
    assert jobs[0].reclaims == 1


def test_sqlite(shell, tmp_path):
    url = f"sqlite:///{tmp_path}/jobs.db"
    backup, restore = commands_of("SQLite")
    with under_load(url) as pairs:
        shell(backup, {})
    shell(restore, {})
    assert_restored(url, pairs)
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as connection:
        names = "integrity_check", "journal_mode", "auto_vacuum"
        values = [connection.execute(f"PRAGMA {name}").fetchone()[0] for name in names]
    assert values == ["ok", "wal", 2]


def test_postgres(shell, postgres_url):
    own = {"postgresql://app@db/jobs": postgres_url}
    backup, restore = commands_of("PostgreSQL")
    with under_load(postgres_url) as pairs:
        shell(backup, own)
    shell(restore, own)
    assert_restored(postgres_url, pairs)


def test_redis(shell, start_service):
    server = start_service(services.Redis, {"repl-diskless-sync-delay": 0})
    own = {"redis://cache:6379": server.url, "/var/lib/redis": str(server.folder)}
    backup, restore, use_append_only_file = commands_of("Redis")
    server.cli("CONFIG", "SET", "appendonly", "yes")
    with under_load(server.url) as pairs:
        shell(backup, own)
    server.stop()
    shell(restore, own)
    server.start()
    shell(use_append_only_file, own)
    finished = "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"
    wait_for(lambda: set(finished) <= set(server.cli("INFO", "persistence").split()))
    server.stop()
    with server.configuration.open("a") as file:
        file.write("appendonly yes\n")
    server.start()
    assert_restored(server.url, pairs)


def test_rabbitmq_needs_only_its_state_store(shell, rabbitmq_url, tmp_path):
    url = f"{rabbitmq_url}?state=sqlite:///{tmp_path}/jobs.db"
    backup, restore = commands_of("SQLite")
    with under_load(url) as pairs:
        shell(backup, {})
    shell(restore, {})
    assert_restored(url, pairs)
