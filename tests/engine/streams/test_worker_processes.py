"""Stream handlers in worker processes that are killed, crash or hold the GIL."""

import os
import sys
from pathlib import Path

import pytest
from tests.faults.lease_helper import load_driver
from tests.launcher import Process, run_command
from tests.waiting import wait_for, whole_lines

from taskmq import App, Config


@pytest.fixture
def start(redis_url, tmp_path):
    started = []
    env = os.environ | {"TASKMQ_TRANSPORT": redis_url, "RUNS": str(tmp_path)}

    def start_worker(*options, lease=30):
        command = [sys.executable, "-m", "taskmq", "worker", "--app", "streams_app:app", *options]
        started.append(
            Process(
                [*command, "--log-level", "error"],
                cwd=Path(__file__).parent,
                env=env | {"TASKMQ_LEASE": str(lease), "TASKMQ_HEARTBEAT_INTERVAL": "1"},
            )
        )
        return started[-1]

    yield start_worker
    for process in started:
        process.close()


@pytest.fixture
def runs(tmp_path):
    return lambda kind: whole_lines(tmp_path / kind)


def pending(client, stream, group="taskmq"):
    return client.xpending(stream, group)["pending"]


def test_a_crashed_child_process_counts_as_a_reclaim(start, runs, client):
    client.xadd("trouble", {"payload": "exit"})
    assert start("--pool", "processes", "--concurrency", "1", "--until-idle").wait(60) == 0
    assert (runs("trouble"), pending(client, "trouble")) == (["exit:0", "exit:1"], 0)


def test_the_entry_of_a_killed_worker_runs_once_on_another(start, runs, client):
    client.xadd("trouble", {"payload": "hang"})
    first = start("--pool", "threads", lease=600)
    wait_for(lambda: runs("trouble"))
    first.kill()
    assert start("--pool", "threads", "--until-idle").wait(60) == 0
    assert (runs("trouble"), pending(client, "trouble")) == (["hang:0", "hang:1"], 0)
    assert client.xinfo_consumers("trouble", "taskmq")[0]["name"] == b"taskmq-released"


def test_a_handler_that_holds_the_gil_keeps_its_entry(start, runs, client, redis_url, tmp_path):
    start("--pool", "threads", lease=10)
    with App(Config(transport=redis_url)) as app:
        load_driver(app, tmp_path)
    client.xadd("trouble", {"payload": "hold_gil"})
    wait_for(lambda: runs("trouble"))
    start("--pool", "threads", lease=10)
    wait_for(lambda: not pending(client, "trouble"))
    assert runs("trouble") == ["hold_gil:0"]


@pytest.mark.parametrize(
    ("entries", "rounds"), [(20_000, 2), pytest.param(100_000, 10, marks=pytest.mark.extended)]
)
def test_entries_survive_repeated_kills_of_two_workers(
    start, runs, client, redis_url, entries, rounds
):
    tasks = 2000
    client.xgroup_create("numbers", "other", "0", mkstream=True)
    workers = [start("--pool", pool, lease=3) for pool in ("threads", "processes")]
    interrupted = 0
    with App(Config(transport=redis_url)) as app:
        for turn in range(rounds):
            with client.pipeline(transaction=False) as pipe:
                for number in range(turn, entries, rounds):
                    pipe.xadd("numbers", {"n": number})
                app.submit_many([app.call("beside", n) for n in range(turn, tasks, rounds)])
                pipe.execute()
            if not turn:
                client.xreadgroup("other", "theirs", {"numbers": ">"}, count=10)
            victim = workers[turn % 2]

            def holds_entries(name=f":{victim.pid}:"):
                if len(client.xinfo_groups("numbers")) < 2:
                    return False
                held = client.xpending("numbers", "taskmq")["consumers"]
                return any(name in each["name"].decode() for each in held)

            wait_for(lambda: holds_entries() or is_drained(client))
            victim.kill()
            interrupted += holds_entries()
            victim.wait()
            workers[turn % 2] = start("--pool", ("threads", "processes")[turn % 2], lease=3)
            wait_for(lambda: sum(not each.is_stale(0) for each in app.transport.workers()) >= 2)
        # Only a stall is a fault: on a busy machine, the whole backlog outlasts a single wait.
        while unread := lag(client):
            wait_for(lambda before=unread: lag(client) < before, "progress")
        wait_for(lambda: is_drained(client) and app.transport.stats() == [])
    print(f"{interrupted} of {rounds} kills hit pending entries; {len(runs('entries'))} runs")
    assert interrupted >= rounds // 2
    assert set(runs("entries")) == set(map(str, range(entries)))
    assert set(runs("tasks")) == set(map(str, range(tasks)))
    assert (client.xlen("numbers"), pending(client, "numbers", "other")) == (entries, 10)
    unread = client.xreadgroup("other", "theirs", {"numbers": ">"})[0][1]
    assert len(unread) == entries - 10


def lag(client):
    return next(each["lag"] for each in client.xinfo_groups("numbers") if each["name"] == b"taskmq")


def is_drained(client):
    groups = [each for each in client.xinfo_groups("numbers") if each["name"] == b"taskmq"]
    return bool(groups) and (groups[0]["lag"], groups[0]["pending"]) == (0, 0)


def test_the_example_runs_and_status_shows_its_stream(client, redis_url):
    def taskmq(*arguments):
        return run_command(
            [sys.executable, "-m", "taskmq", *arguments, "--app", "shop:app"],
            cwd=Path(__file__).parents[3] / "examples" / "streams",
            env=os.environ | {"TASKMQ_TRANSPORT": redis_url},
            timeout=60,
            check=True,
        ).stdout

    client.xadd("orders", {"id": 7, "item": "book"})
    assert ["orders", "billing", "default", "1", "0", "0"] in map(
        str.split, taskmq("status").splitlines()
    )
    assert "receipt for order 7: book" in taskmq("worker", "--until-idle")
    assert client.xrange("invoices")[0][1] == {b"payload": b'{"order":7}'}


@pytest.mark.parametrize("pool", ["processes", "threads"])
def test_on_failure_runs_once_for_an_entry_that_is_given_up(start, runs, client, pool):
    client.xadd("poison", {"payload": "exit"})
    start("--pool", pool, "--concurrency", "1", "--until-idle").wait(60)
    assert start("--pool", "threads", "--until-idle").wait(60) == 0
    assert (runs("failures"), pending(client, "poison")) == (["WorkerLost"], 0)
