"""Ten times the calls on one key cost a store at most 15 times the work. Counted, not timed."""

import re
import sqlite3
import sys
from contextlib import closing, contextmanager

import psycopg
import pytest
from psycopg.types.json import Jsonb

from taskmq import App, Config
from taskmq.client.task_declarations import declarations_of

SIZES = 20, 200
WAYS = [pytest.param("single", marks=pytest.mark.extended), "bulk"]
RULES = {
    "unique": {"unique": "{shop}"},
    "expiring": {"unique": "{shop}", "expires": 600},
    "debounce": {"unique": "{shop}", "debounce": 60},
    "concurrency": {"concurrency_key": "{shop}"},
    "ordered": {"concurrency_key": "{shop}", "ordered": True},
    "alternating": {"concurrency_key": "{shop}", "ordered": True, "unique": "{shop}:{side}"},
    "idempotency": {},
}
PAGES = """
SELECT sum(pg_stat_get_xact_blocks_fetched(oid))::bigint FROM pg_class
WHERE relnamespace = 'taskmq'::regnamespace
"""


def growth(url, way, work_of):
    """The work for each size, by rule. ``work_of`` counts it, and may yield a connection."""
    found = {}
    with App(Config(transport=url)) as app:
        for rule, options in RULES.items():
            app.task(name=rule, **options)(lambda shop, side: None)
        if way == "sql":
            app.transport.declare_tasks(lambda: declarations_of(app._runtime))
        for rule in RULES:
            counts = []
            for size in (2, *SIZES):  # the first one warms up
                with work_of(counts) as connection:
                    submit(app, rule, size, way, connection)
            found[rule] = counts[1:]
    return {rule: costs for rule, costs in found.items() if not costs[1] <= 15 * costs[0] > 0}


def submit(app, rule, size, way, connection):
    shop = f"{rule}-{size}"
    key = shop if rule == "idempotency" else None
    arguments = [(shop, n % 2 if rule == "alternating" else 0) for n in range(size)]
    if way == "sql":
        for args in arguments:
            connection.execute("SELECT taskmq.submit(%s, %s, key => %s)", (rule, Jsonb(args), key))
        return
    calls = [app.tasks[rule].call(*args).options(key=key) for args in arguments]
    for batch in [calls] if way == "bulk" else [[call] for call in calls]:
        app.submit_many(batch, connection=connection)


@pytest.mark.parametrize("way", WAYS)
def test_memory_by_python_calls(way):
    @contextmanager
    def work_of(counts):
        def count(frame, event, arg):
            counts[-1] += "transports" in frame.f_code.co_filename

        counts.append(0)
        sys.setprofile(count)
        try:
            yield None
        finally:
            sys.setprofile(None)

    assert growth("memory://", way, work_of) == {}


@pytest.mark.parametrize("way", WAYS)
def test_sqlite_by_instructions_in_one_transaction(tmp_path, way):
    @contextmanager
    def work_of(counts):
        steps = []
        with closing(sqlite3.connect(tmp_path / "jobs.db")) as connection, connection:
            connection.set_progress_handler(lambda: steps.append(0), 10)
            yield connection
        counts.append(len(steps))

    with App(Config(transport=f"sqlite:///{tmp_path}/jobs.db")) as app:
        app.transport.stats()  # creates the store
    assert growth(app.config.transport, way, work_of) == {}


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("options", ["", "?lua=off"])
def test_redis_by_commands(redis_url, redis_server, way, options, monkeypatch):
    def commands():
        calls = re.findall(r"cmdstat_(\S+):calls=(\d+)", redis_server.cli("INFO", "commandstats"))
        return sum(int(count) for name, count in calls if name != "info")

    @contextmanager
    def work_of(counts):
        before = commands()
        yield None
        counts.append(commands() - before)

    for rule in ("concurrency", "ordered", "alternating") if options else ():
        monkeypatch.delitem(RULES, rule)
    assert growth(redis_url + options, way, work_of) == {}


@pytest.mark.parametrize("way", [*WAYS, "sql"])
def test_postgres_by_pages_in_one_transaction(postgres_url, way):
    @contextmanager
    def work_of(counts):
        with psycopg.connect(postgres_url) as connection:
            yield connection
            connection.execute("SET CONSTRAINTS ALL IMMEDIATE")  # the work of the commit
            counts.append(connection.execute(PAGES).fetchone()[0])

    assert growth(postgres_url, way, work_of) == {}
