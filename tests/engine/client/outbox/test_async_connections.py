"""``asubmit(connection=...)`` on every async driver, into the store and into the outbox."""

import asyncio
import sqlite3
from contextlib import asynccontextmanager

import aiosqlite
import asyncpg
import psycopg
import pytest
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from tests.waiting import PATIENCE

from taskmq.errors import ConfigError
from taskmq.workflow import chord

KINDS = [
    ("postgresql", "psycopg"),
    ("postgresql", "session+psycopg"),
    ("postgresql", "session+asyncpg"),
    ("postgresql", "connection+asyncpg"),
    ("sqlite", "aiosqlite"),
    ("sqlite", "session+aiosqlite"),
]
on_postgres = pytest.mark.parametrize("database", ["postgresql"], indirect=True)


@asynccontextmanager
async def connect(url, kind, **options):
    if kind == "psycopg":
        opened = await psycopg.AsyncConnection.connect(url, **options)
    elif kind == "aiosqlite":
        opened = aiosqlite.connect(url.removeprefix("sqlite:///"), **options)
    else:
        style, _, driver = kind.partition("+")
        url = url.replace("://", f"+{driver}://")
        engine = create_async_engine(url, poolclass=NullPool, **options)
        opened = AsyncSession(engine) if style == "session" else engine.connect()
    async with opened as connection:
        yield connection


@pytest.mark.parametrize(("database", "kind"), KINDS, indirect=["database"])
def test_a_commit_stores_the_jobs_and_a_rollback_discards_them(make_shop, database, kind):
    async def submit(shop):
        note = shop.note
        async with connect(database, kind) as c:
            for _ in range(2):
                await note.asubmit("rolled back", expires=3600, connection=c)
                await c.rollback()
            await note.asubmit(1, connection=c)
            await note.call(2).options(key="k").asubmit(connection=c)
            await shop.app.asubmit(note.call(2).options(key="k"), connection=c)
            await shop.app.asubmit_many([note.call(3), note.call(4)], connection=c)
            await note.asubmit_many([(5,)] * 40, connection=c)
            total = await chord([note.call(6), note.call(7)], shop.total.partial()).asubmit(
                connection=c
            )
            assert not shop.app._runtime.job_store.get([total.id])[0]
            await c.commit()
        return total

    for shop in (make_shop(), make_shop(transport=database)):
        total = asyncio.run(submit(shop))
        assert shop.drain() == [1, 2, 3, 4, *[5] * 40, 6, 7]
        assert total.get(0) == 13


@on_postgres
def test_an_asyncpg_pool_connection_works_within_a_transaction(make_shop, database):
    shop = make_shop()

    async def submit():
        async with asyncpg.create_pool(database, min_size=1) as pool, pool.acquire() as c:
            with pytest.raises(ConfigError, match="must be an async connection"):
                await shop.note.asubmit(0, connection=pool)
            with pytest.raises(ConfigError, match="no open transaction"):
                await shop.note.asubmit(0, connection=c)
            async with c.transaction():
                await shop.note.asubmit(1, connection=c)

    asyncio.run(submit())
    assert shop.drain() == [1]


@pytest.mark.parametrize(
    ("database", "kind"), [KINDS[1], KINDS[2], KINDS[5]], indirect=["database"]
)
def test_unusable_connections_are_refused(make_shop, database, kind, postgres_server, tmp_path):
    shop = make_shop()
    other = f"sqlite:///{tmp_path}/other.db" if "sqlite" in kind else postgres_server.url

    async def submit():
        async with connect(database, kind) as c:
            for wrong in (c, await c.connection()):
                with pytest.raises(ConfigError, match=r"write await task\.asubmit"):
                    shop.note.submit(1, connection=wrong)
            with pytest.raises(ConfigError, match="sync side of an async"):
                await c.run_sync(lambda session: shop.note.submit(1, connection=session))
        async with connect(database, kind, isolation_level="AUTOCOMMIT") as c:
            with pytest.raises(ConfigError, match="no open transaction"):
                await shop.note.asubmit(1, connection=c)
        async with connect(other, kind) as c:
            with pytest.raises(ConfigError, match="must connect to the outbox's"):
                await shop.note.asubmit(1, connection=c)

    asyncio.run(submit())
    assert shop.drain() == []


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_a_sqlite3_connection_belongs_to_its_thread(make_shop, connection):
    assert isinstance(connection, sqlite3.Connection)
    with pytest.raises(ConfigError, match="pass an aiosqlite connection"):
        asyncio.run(make_shop().note.asubmit(1, connection=connection))


@on_postgres
@pytest.mark.parametrize("kind", ["psycopg", "session+asyncpg"])
def test_a_blocked_submit_leaves_the_loop_free_and_can_be_cancelled(
    make_shop, database, connection, kind
):
    shop = make_shop()
    shop.app.outbox.backlog.waiting()
    connection.execute("LOCK TABLE taskmq.outbox")
    blocked = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'taskmq.outbox'::regclass"

    async def until_blocked():
        while not connection.execute(blocked).fetchone():  # noqa: ASYNC110  # no event
            await asyncio.sleep(0.01)

    async def submit():
        async with connect(database, kind) as c:
            task = asyncio.create_task(shop.note.asubmit("cancelled", connection=c))
            await asyncio.wait_for(until_blocked(), PATIENCE)
            task.cancel()
            with pytest.raises(asyncio.CancelledError):
                await task
            connection.rollback()
            await c.rollback()
            await shop.note.asubmit("next", connection=c)
            await c.commit()

    asyncio.run(submit())
    assert shop.drain() == ["next"]


@pytest.mark.parametrize("database", ["sqlite"], indirect=True)
def test_more_transactions_than_executor_threads_do_not_deadlock(make_shop, database):
    shop = make_shop()

    async def order(number):
        async with connect(database, "aiosqlite", timeout=PATIENCE) as c:
            await shop.note.asubmit(number, connection=c)
            await shop.note.asubmit(-number, connection=c)
            await c.commit()

    async def submit():
        await asyncio.gather(*(order(number) for number in range(1, 13)))

    asyncio.run(submit())
    assert sorted(shop.drain()) == [number for number in range(-12, 13) if number]
