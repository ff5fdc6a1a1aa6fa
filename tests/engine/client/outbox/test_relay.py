"""Jobs that are committed to the outbox reach the store once, whole and in order."""

import asyncio
import json
import sqlite3
import threading
from contextlib import closing, contextmanager

import psycopg
import pytest
import sqlalchemy.orm
from tests import services
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, QueueConfig
from taskmq.cli.main import main
from taskmq.errors import (
    ConfigError,
    RemoteError,
    ResultTimeout,
    SchemaMismatch,
    TransportUnavailable,
)
from taskmq.testing import isolated
from taskmq.worker import Worker
from taskmq.workflow import Workflow, WorkflowRun, chord

on_sqlite = pytest.mark.parametrize("database", ["sqlite"], indirect=True)
on_postgres = pytest.mark.parametrize("database", ["postgresql"], indirect=True)


@contextmanager
def running(app):
    worker = Worker(app)
    thread = threading.Thread(target=worker.run)
    thread.start()
    try:
        yield
    finally:
        worker.stop()
        thread.join(PATIENCE)


def test_only_committed_jobs_run_with_their_order_and_options(shop, connection):
    rolled_back = shop.note.submit("rolled back", connection=connection)
    connection.rollback()
    first = shop.note.submit(1, connection=connection)
    shop.note.submit_many([(2,), (3,)], connection=connection)
    shop.note.submit("urgent", priority=5, connection=connection)
    later = shop.note.submit("later", eta=3600, connection=connection)
    assert shop.drain() == []
    connection.commit()
    assert (first.state, rolled_back.state) == ("QUEUED", "UNKNOWN")
    due = later.record.visible_at
    assert shop.drain() == ["urgent", 1, 2, 3]
    assert first.get(0) == 1
    assert shop.app.transport.get([later.id])[0].visible_at == pytest.approx(due, abs=0.01)
    assert shop.app.outbox.backlog.waiting() == 0


def test_a_sqlalchemy_session_is_joined(shop, database):
    url = database.replace("postgresql://", "postgresql+psycopg://")
    with sqlalchemy.orm.Session(sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)) as s:
        shop.note.submit(1, connection=s)
        s.rollback()
        shop.note.submit(2, connection=s)
        s.commit()
    assert shop.drain() == [2]


def test_a_commit_wakes_the_relay_and_handles_wait_for_it(shop, connection, monkeypatch):
    monkeypatch.setattr("taskmq.client.outbox.relay.POLL_INTERVAL", 10 * PATIENCE)
    handle = shop.note.submit(0, connection=connection)
    connection.commit()
    with pytest.raises(ResultTimeout, match="QUEUED"):
        handle.get(0.01)
    with running(shop.app):
        assert asyncio.run(handle.aget(PATIENCE)) == 0
        for number in (1, 2):
            handle = shop.note.submit(number, connection=connection)
            connection.commit()
            assert handle.get(PATIENCE) == number


def test_a_duplicate_follows_the_job_that_owns_its_key(shop, connection):
    owner = shop.note.submit(1, key="k")
    duplicate = shop.note.submit(1, key="k", connection=connection)
    connection.commit()
    assert shop.drain() == [1]
    assert (duplicate.get(0), duplicate.record.id) == (1, owner.id)
    shop.app.outbox.table.prune_duplicates(shop.app._runtime.clock.now() + 1)
    assert duplicate.state == "UNKNOWN"


def test_a_refused_job_is_kept_and_blocks_nothing(shop, connection, launcher):
    shop.note.submit(1, key="k")
    refused = shop.note.submit(2, key="k", connection=connection)
    shop.note.submit(3, connection=connection)
    connection.commit()
    assert shop.drain() == [1, 3]
    with pytest.raises(RemoteError, match="remains in the outbox: key 'k' is in use"):
        refused.get(0)
    waiting = shop.note.submit(4, connection=connection)
    connection.commit()

    def command(*words):
        done = launcher.run_python("-m", "taskmq", *words, "--transport", shop.app.config.transport)
        return done.returncode, done.stdout

    launcher.environment["TASKMQ_OUTBOX"] = shop.app.config.outbox
    status = json.loads(command("status", "--json")[1])["outbox"]
    assert (status["waiting"], status["refused"]) == (1, 1)
    assert "1 job to relay, the oldest for" in command("status")[1]
    assert "remains in the outbox" in command("inspect", refused.id)[1]
    assert "it is in the outbox" in command("inspect", waiting.id)[1]
    assert refused.id in command("outbox", "list")[1]
    assert command("outbox", "flush", "--refused") == (1, "1 job stored, 1 refused, 0 left\n")
    assert command("outbox", "discard", refused.id, "--yes") == (0, "1 job deleted\n")


@on_sqlite
def test_an_unreadable_row_blocks_nothing(shop, connection):
    damaged = shop.note.submit(1, connection=connection)
    connection.execute("UPDATE taskmq_outbox SET envelope = x'ff'")
    shop.note.submit(2, connection=connection)
    connection.commit()
    assert shop.drain() == [2]
    assert [each.job_id for each in shop.app.outbox.backlog.refused()] == [damaged.id]


def test_a_full_queue_holds_back_only_its_own_jobs(make_shop, connection):
    shop = make_shop(queues={"small": QueueConfig(capacity=2)})
    too_many = shop.note.submit_many([("x",)] * 3, queue="small", connection=connection)
    for number in range(5):
        shop.note.submit(number, queue="small", connection=connection)
    shop.note.submit("other", connection=connection)
    connection.commit()
    assert vars(shop.app.outbox.flush()) == {"stored": 3, "refused": 3, "waiting": 3}
    assert [value for value in shop.drain() if value != "other"] == [0, 1, 2, 3, 4]
    assert too_many[0].failed()


@pytest.mark.parametrize("result_ttl", [0, 86_400])
def test_a_repeated_relay_runs_nothing_twice(
    make_shop, redis_url, connection, monkeypatch, result_ttl
):
    shop = make_shop(transport=redis_url, result_ttl=result_ttl)
    shop.note.submit(1, connection=connection)
    chord([shop.note.call(2), shop.note.call(3)], shop.total.partial()).submit(
        connection=connection
    )
    connection.commit()

    def die(batches):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(shop.app.outbox.table, "remove", die)
        with pytest.raises(KeyboardInterrupt):
            shop.app.outbox.flush()
    assert make_shop(transport=redis_url, outbox=None).drain() == [1, 2, 3]
    assert shop.drain() == []
    assert vars(shop.app.outbox.backlog.status()) == {"waiting": 0, "refused": 0, "oldest_at": None}


@pytest.mark.parametrize("through", ["outbox", "store"])
def test_a_workflow_is_part_of_the_transaction(make_shop, database, connection, through):
    shop = make_shop(transport=database if through == "store" else "memory://")
    flow = Workflow("sum")
    flow.add(shop.total, [flow.add(shop.note, 1), flow.add(shop.note, 2)])
    flow.submit(connection=connection)
    connection.rollback()
    run, cancelled = flow.submit(connection=connection), flow.submit(connection=connection)
    connection.commit()
    assert not run.is_finished()
    assert sorted(run.states().values()) == ["QUEUED", "QUEUED", "WAITING"]
    assert cancelled.cancel() == 3
    assert shop.drain() == [1, 2]
    assert WorkflowRun.find(shop.app, run.id).get(0) == 3
    assert len(shop.app.transport.documents("workflow")) == 2


@on_sqlite
def test_one_task_of_a_workflow_in_the_outbox_can_be_revoked(shop, connection):
    total = chord([shop.note.call(1), shop.note.call(2)], shop.total.partial()).submit(
        connection=connection
    )
    connection.commit()
    assert shop.app.revoke(workflow=total.record.workflow, task="total") == 1
    assert (shop.drain(), total.state) == ([1, 2], "REVOKED")


def test_a_job_in_the_outbox_can_be_revoked(shop, connection):
    revoked, _ = shop.note.submit_many([(1,), (2,)], connection=connection)
    connection.commit()
    assert revoked.revoke()
    assert shop.drain() == [2]
    assert revoked.state == "REVOKED"


@on_sqlite
def test_an_outage_fails_no_submit_and_loses_no_job(make_shop, connection, start_service):
    redis = start_service(services.Redis)
    redis.stop()
    shop = make_shop(transport=redis.url, publish_timeout=0.2)
    handle = shop.note.submit(1, connection=connection)
    connection.commit()
    with pytest.raises(TransportUnavailable):
        shop.app.outbox.flush()
    assert shop.app.outbox.backlog.waiting() == 1
    redis.start()
    with running(shop.app):
        wait_for(handle.successful)


@on_sqlite
def test_run_until_idle_relays_what_tasks_submit(make_shop, database):
    shop = make_shop()

    @shop.app.task(name="count_down")
    def count_down(number):
        shop.ran.append(number)
        if number:
            with closing(sqlite3.connect(database.removeprefix("sqlite:///"))) as own, own:
                count_down.submit(number - 1, connection=own)

    count_down.submit(3)
    Worker(shop.app).run_until_idle(PATIENCE)
    assert shop.ran == [3, 2, 1, 0]


@on_sqlite
def test_an_isolated_app_leaves_real_jobs_in_the_outbox(shop, connection):
    shop.note.submit("real", connection=connection)
    with isolated(shop.app):
        shop.note.submit("test", connection=connection)
        connection.commit()
        assert shop.drain() == ["test"]
    assert shop.drain() == ["test", "real"]


@on_postgres
def test_a_long_transaction_blocks_nothing_and_is_not_skipped(shop, connection, database):
    shop.note.submit("slow", connection=connection)
    with psycopg.connect(database) as other:
        shop.note.submit("quick", connection=other)
    assert shop.drain() == ["quick"]
    connection.commit()
    assert shop.drain() == ["quick", "slow"]


@on_postgres
def test_migrate_schema_creates_the_table(make_shop, database, connection, monkeypatch):
    shop = make_shop(outbox=f"{database}?create=off&schema=mine")
    with pytest.raises(SchemaMismatch, match="run: taskmq migrate-schema"):
        shop.note.submit(1, connection=connection)
    monkeypatch.setenv("TASKMQ_OUTBOX", shop.app.config.outbox)
    command = ["migrate-schema", "--transport", "memory://"]
    assert [main([*command, "--check"]), main(command), main([*command, "--check"])] == [1, 0, 0]
    shop.note.submit(1, connection=connection)
    connection.commit()
    assert shop.drain() == [1]


def test_a_connection_to_another_database_is_refused(shop, postgres_server, tmp_path):
    for other in (sqlite3.connect(tmp_path / "other.db"), psycopg.connect(postgres_server.url)):
        with closing(other), pytest.raises(ConfigError, match="must connect to the outbox's"):
            shop.note.submit(1, connection=other)


@on_postgres
def test_a_connection_to_the_store_bypasses_the_outbox(make_shop, tmp_path):
    shop = make_shop(transport=f"sqlite:///{tmp_path}/jobs.db")
    with closing(sqlite3.connect(tmp_path / "jobs.db")) as to_store, to_store:
        handle = shop.note.submit(1, connection=to_store)
    assert shop.app.transport.get([handle.id])[0].state == "QUEUED"


def test_without_an_outbox_the_error_says_how_to_set_one():
    with pytest.raises(ConfigError, match=r"Set Config\(outbox=...\) or TASKMQ_OUTBOX"):
        App(Config(transport="memory://")).call("note").submit(connection=object())


def test_the_outbox_setting_is_validated_and_hides_its_password():
    assert "s3cret" not in repr(Config.from_env({"TASKMQ_OUTBOX": "postgres://a:s3cret@db/shop"}))
    for url in ("mysql://a:secret@db/shop", "sqlite:///:memory:", "shop.db", 3):
        with pytest.raises(ConfigError, match="outbox must be the URL of") as refused:
            Config(outbox=url)
        assert "secret" not in str(refused.value)
