"""Every committed job runs, and no rolled-back one, while relays are killed and the broker
restarts. The relays run no jobs, so a duplicate would come from the relay or the broker."""

import random
import signal
import sqlite3
from collections import Counter
from contextlib import closing

import psycopg
import pytest
from tests import services
from tests.launcher import Launcher
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config

ROUND_SIZE = 250
"""Transactions in each round. Every round ends with a killed relay."""
BROKER_RESTARTS = (1, 10, 15)
WORKER = """
import os, sys
from taskmq import App
from taskmq.hooks import WorkerHook
from taskmq.worker import Worker

app = App()

@app.task(name="record")
def record(number):
    with open("ran", "a") as file:
        file.write(f"{number}\\n")

class Ready(WorkerHook):
    def on_ready(self, worker):
        print("ready", flush=True)

def remove_or_die(batches, remove=app.outbox and app.outbox.table.remove):
    if os.path.exists("die after sending"):
        os.kill(os.getpid(), 9)
    remove(batches)

if app.outbox:
    app.outbox.table.remove = remove_or_die
Worker(app, queues=sys.argv[1:], hook=Ready()).run()
"""


def start_worker(launcher, queue, outbox=None):
    worker = launcher.python("-c", WORKER, queue, env=outbox and {"TASKMQ_OUTBOX": outbox})
    worker.wait_for("^ready$")
    return worker


def run_transactions(app, connection, numbers, events):
    for number in numbers:
        if number in events:
            events[number]()
        connection.execute(f"INSERT INTO orders VALUES ({number})")  # noqa: S608  # an int
        app.call("record", number).submit(connection=connection)
        if number % 2:
            connection.rollback()
        else:
            connection.commit()


@pytest.mark.parametrize("rounds", [3, pytest.param(20, marks=pytest.mark.extended)])
@pytest.mark.parametrize(
    ("store", "database"),
    [
        pytest.param("redis", "postgresql", marks=pytest.mark.extended),
        ("rabbitmq", "postgresql"),
        ("redis", "sqlite"),
    ],
)
def test_committed_jobs_run_once(store, database, rounds, start_service, request, tmp_path):
    if store == "redis":
        broker = start_service(services.Redis, {"appendonly": "yes", "appendfsync": "always"})
        transport = broker.url
    else:
        broker = start_service(services.RabbitMQ)
        transport = f"{broker.url}?state=sqlite:///{tmp_path}/state.db"
    if database == "postgresql":
        outbox = request.getfixturevalue("postgres_url")
        connection = psycopg.connect(outbox)
    else:
        outbox = f"sqlite:///{tmp_path}/shop.db"
        connection = sqlite3.connect(tmp_path / "shop.db", timeout=PATIENCE)
    ran, trap = tmp_path / "ran", tmp_path / "die after sending"
    ran.touch()
    chance, size = random.Random(26), ROUND_SIZE

    with (
        closing(connection),
        App(Config(transport=transport, outbox=outbox)) as app,
        closing(Launcher(tmp_path, TASKMQ_TRANSPORT=transport)) as launcher,
    ):
        connection.execute("CREATE TABLE orders (id integer)")
        connection.commit()
        start_worker(launcher, "default")
        for turn in range(rounds):
            numbers = range(turn * size, (turn + 1) * size)
            relay = start_worker(launcher, "idle", outbox)
            wait_for(lambda: not app.outbox.backlog.waiting(), "the new relay to take over")
            # Every other relay dies at the worst moment: between storing jobs and deleting rows.
            kill = trap.touch if turn % 2 else relay.kill
            events = {chance.choice(numbers[size // 2 + 1 : -10]): kill}
            if turn in BROKER_RESTARTS:
                events |= {numbers[size // 4]: broker.kill, numbers[size // 2]: broker.start}
            run_transactions(app, connection, numbers, events)
            assert relay.wait(PATIENCE) == -signal.SIGKILL
            trap.unlink(missing_ok=True)
        start_worker(launcher, "idle", outbox)
        wait_for(lambda: not app.outbox.backlog.waiting(), "an empty outbox")
        wait_for(
            lambda: not any(q.ready or q.running for q in app.transport.stats()), "idle queues"
        )
        committed = {number for (number,) in connection.execute("SELECT id FROM orders")}
        assert not app.outbox.backlog.refused()

    runs = Counter(map(int, ran.read_text().split()))
    duplicates = runs.total() - len(runs)
    print(
        f"{store}, {database}: {len(committed)} committed, {len(runs)} ran, {duplicates} duplicates"
    )
    assert committed == set(range(0, rounds * size, 2))
    assert set(runs) == committed
    assert duplicates == 0
