"""Stores on servers and in databases that are not set up as our defaults."""

import contextlib
import sqlite3
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from tests import services

from taskmq import App, Config, Retry
from taskmq.cli.main import main
from taskmq.errors import SchemaMismatch, StoreCorrupt, StoreFull, TransportError
from taskmq.testing.conformance.__main__ import main as conformance
from taskmq.transport import Reservation
from taskmq.worker import Worker


def execute(url, statement):
    with psycopg.connect(url, autocommit=True) as connection:
        cursor = connection.execute(statement)
        return cursor.fetchall() if cursor.description else None


def set_isolation(url, level):
    name = url.rpartition("/")[2]
    execute(url, f"ALTER DATABASE \"{name}\" SET default_transaction_isolation = '{level}'")


@pytest.mark.parametrize("chosen", [None, "pglz"])
def test_large_jobs_are_compressed_with_lz4_unless_the_server_has_a_setting(postgres_url, chosen):
    if not execute(postgres_url, "SELECT 1 FROM pg_settings WHERE 'lz4' = ANY (enumvals)"):
        pytest.skip("this server has no lz4")
    if chosen:
        name = postgres_url.rpartition("/")[2]
        execute(postgres_url, f'ALTER DATABASE "{name}" SET default_toast_compression = {chosen}')
    with App(Config(transport=postgres_url)) as app:
        app.task(name="measure")(len).delay("order " * 5000)
    used = execute(postgres_url, "SELECT pg_column_compression(envelope) FROM taskmq.jobs")
    assert used == [(chosen or "lz4",)]


@pytest.mark.parametrize("options", ["", "?pooler=transaction"])
@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_limits_hold_at_any_default_isolation(postgres_url, level, options):
    set_isolation(postgres_url, level)
    inside, overlaps = Counter(), []
    with App(Config(transport=postgres_url + options)) as app:

        @app.task(concurrency_key="{key}", concurrency_limit=1)
        def alone(key):
            inside[key] += 1
            time.sleep(0.002)
            overlaps.append(inside[key] > 1)
            inside[key] -= 1

        workers = [Worker(app) for _ in range(3)]
        with ThreadPoolExecutor(6) as pool:
            for worker in workers:
                pool.submit(worker.run)
            try:
                for job in list(pool.map(alone.delay, [n // 3 for n in range(60)])):
                    job.get(30)
            finally:
                for worker in workers:
                    worker.stop()
    assert overlaps == [False] * 60


@pytest.mark.parametrize("level", ["repeatable read", "serializable"])
def test_a_callers_transaction_works_at_any_isolation(postgres_url, level):
    set_isolation(postgres_url, level)
    with App(Config(transport=postgres_url)) as app, psycopg.connect(postgres_url) as connection:
        task = app.task(name="limited", concurrency_key="all", concurrency_limit=1)(lambda: 1)
        connection.execute("SELECT 1")  # its snapshot is older than the schema
        jobs = [task.delay(), task.submit(key="k", connection=connection)]
        Worker(app).run_until_idle(30)  # the open transaction holds nothing up
        assert [job.state for job in jobs] == ["SUCCEEDED", "UNKNOWN"]
        connection.commit()
        Worker(app).run_until_idle(30)
        assert jobs[1].get(0) == 1


@pytest.mark.parametrize(
    ("encoding", "message"), [("SQL_ASCII", "é😀"), ("LATIN1", r"\xe9\U0001f600")]
)
def test_a_non_utf8_database_stores_any_text(postgres_url, encoding, message):
    name = f"{postgres_url.rpartition('/')[2]}_other"
    execute(
        postgres_url,
        f"CREATE DATABASE \"{name}\" ENCODING {encoding} TEMPLATE template0 LOCALE 'C'",
    )
    with App(Config(transport=postgres_url + "_other")) as app:

        @app.task(queue="café", retry=Retry(max_attempts=2, backoff="fixed", base=0))
        def echo(text, fails):
            if fails:
                raise ValueError(text)
            return text

        good, bad = echo.delay("é😀", False), echo.delay("é😀", True)
        Worker(app).run_until_idle(30)
        assert (good.get(0), good.record.queue) == ("é😀", "café")
        assert (bad.record.dead_reason, bad.record.failure.message) == ("max_attempts", message)
        if encoding == "LATIN1":
            with pytest.raises(TransportError, match="has an encoding that lacks"):
                echo.submit("", False, key="😀")


@pytest.mark.parametrize(
    "damage",
    [
        "DROP FUNCTION taskmq.exchange",
        "CREATE OR REPLACE FUNCTION taskmq.is_strict() RETURNS bool LANGUAGE sql RETURN true",
    ],
)
def test_migrate_schema_restores_functions(postgres_url, damage):
    command = ["migrate-schema", "--transport", postgres_url]
    bodies = "SELECT prosrc FROM pg_proc WHERE pronamespace = 'taskmq'::regnamespace ORDER BY 1"
    assert (main(command), main([*command, "--check"])) == (0, 0)
    before = execute(postgres_url, bodies)
    execute(postgres_url, damage)
    assert (main([*command, "--check"]), main(command)) == (1, 0)
    assert execute(postgres_url, bodies) == before


def test_the_conformance_command_takes_a_postgresql_url(postgres_url):
    assert conformance([postgres_url + "?schema={case}", "-k", "leader/"]) == 0


def test_a_worker_starts_renews_and_drains_on_a_full_redis(start_service):
    server = start_service(services.Redis)
    with App(Config(transport=server.url)) as app:
        task = app.task(name="work", dedup="{number}")(lambda number: None)
        jobs = task.submit_many([(number,) for number in range(20)])
        wanted = Reservation(queues={"default": 1}, worker="w", lease=60, limit=1)
        held = app.transport.reserve(wanted)
        server.cli("CONFIG", "SET", "maxmemory", "1")
        with pytest.raises(StoreFull):
            task.delay(99)
        assert [each.value for each in app.transport.extend(held, 0.001)] == ["held"]
        assert app.pause("other")
        Worker(app).run_until_idle(30)
        assert {job.state for job in jobs} == {"SUCCEEDED"}


@pytest.fixture
def shop(tmp_path):
    """An application's database, with a table named like one of ours."""
    with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as connection:
        connection.executescript("CREATE TABLE jobs (title); PRAGMA user_version = 42")
        yield connection


def test_jobs_join_the_transactions_of_an_existing_sqlite_database(shop, tmp_path):
    with App(Config(transport=f"sqlite:///{tmp_path}/shop.db")) as app:
        confirm = app.task(name="confirm")(lambda title: title)
        app.transport.stats()
        jobs = []
        for end in (shop.rollback, shop.commit):
            shop.execute("INSERT INTO jobs VALUES ('baker')")
            jobs.append(confirm.submit("baker", key="k", connection=shop))
            end()
        Worker(app).run_until_idle(30)
        assert [job.state for job in jobs] == ["UNKNOWN", "SUCCEEDED"]
    assert shop.execute("SELECT * FROM jobs").fetchall() == [("baker",)]
    assert shop.execute("PRAGMA user_version").fetchone() == (42,)
    names = [name for (name,) in shop.execute("SELECT name FROM sqlite_master")]
    assert [name for name in names if "taskmq_" not in name] == ["jobs"]


def test_a_newer_store_in_an_existing_sqlite_database_is_refused(shop, tmp_path):
    shop.executescript("CREATE TABLE taskmq_meta (version); INSERT INTO taskmq_meta VALUES (2)")
    with pytest.raises(SchemaMismatch, match="version 2"):
        App(Config(transport=f"sqlite:///{tmp_path}/shop.db")).transport.stats()


def test_a_store_that_lost_its_mark_is_not_taken_for_an_applications_database(tmp_path):
    config = Config(transport=f"sqlite:///{tmp_path}/jobs.db")
    with App(config) as app:
        app.transport.stats()
    with contextlib.closing(sqlite3.connect(tmp_path / "jobs.db")) as connection:
        connection.execute("PRAGMA application_id = 0")
    with pytest.raises(StoreCorrupt, match="not its application id"):
        App(config).transport.stats()
