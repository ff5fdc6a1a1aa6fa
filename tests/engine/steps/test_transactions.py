"""Steps in the transactions of SQLAlchemy and of plain drivers.

`tests/engine/integrations/django` covers Django, and `tests/examples` kills real workers.
"""

import contextlib
import gc
import sqlite3
import uuid
import weakref

import asyncpg
import psycopg
import pytest
from sqlalchemy import create_engine, event, func, insert, select, text
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session, selectinload
from tests.engine.steps.shop_database import Order, database_in, fail_once, on

from taskmq import INJECTED, App, Config, Middleware, RemoteError, current_task
from taskmq.errors import QueueFull, TransportUnavailable
from taskmq.jobs.documents import job_kind
from taskmq.steps.journal import Journal
from taskmq.testing import worker_for
from taskmq.transport.documents import step_records

pytestmark = pytest.mark.cell("steps", "transactions")
EVERYWHERE = on("sqlite", "sqlite+other", "postgres")
SHARED = on("sqlite", "postgres")
INSERT = "INSERT INTO orders (status, kind, is_paid) VALUES ('invoice', 'LETTER', false)"


@pytest.fixture
def database(request, tmp_path):
    return database_in(request, tmp_path)


@pytest.fixture
def config(database):
    return {"transport": database.store}


class Sessions(Middleware):
    """Injects a session that commits after a success, as web frameworks' dependencies do."""

    def __init__(self, database):
        self.database = database

    def injects(self, task):
        return {"session", "connection"} & set(task.declared_signature.parameters)

    def provide(self, task, stack):
        if "connection" in task.declared_signature.parameters:
            return {"connection": stack.enter_context(plain_transaction(self.database))}
        session = stack.enter_context(Session(self.database.engine))
        stack.enter_context(session.begin())
        return {"session": session}

    async def aprovide(self, task, stack):
        session = await stack.enter_async_context(AsyncSession(self.database.async_engine))
        await stack.enter_async_context(session.begin())
        return {"session": session}


@pytest.fixture(autouse=True)
def _sessions(app, database):
    app.add_middleware(Sessions(database))


@contextlib.contextmanager
def plain_transaction(database):
    path = database.url.removeprefix("sqlite:///")
    connection = sqlite3.connect(path) if database.is_sqlite else psycopg.connect(database.url)
    with contextlib.closing(connection), connection:
        yield connection


@pytest.fixture
def no_later_writes(monkeypatch):
    """As if the worker died with the task's exception: only the transaction has the record."""
    monkeypatch.setattr(Journal, "_save_after_commit", lambda journal: None)
    monkeypatch.setattr(Journal, "close", lambda journal, error: error)


def count(session):
    return session.scalar(select(func.count(Order.id)))


WRITES = {
    "add": lambda session: session.add(Order(status="invoice")),
    "flush": lambda session: (session.add(Order(status="invoice")), session.flush())[1],
    "autoflush": lambda session: (session.add(Order(status="invoice")), count(session))[1],
    "bulk": lambda session: session.bulk_save_objects([Order(status="invoice")]),
    "core": lambda session: session.execute(insert(Order).values(status="invoice")).rowcount,
    "text": lambda session: session.execute(text(INSERT)).rowcount,
}


@pytest.mark.pairs("write", "database")
@EVERYWHERE
@pytest.mark.parametrize("write", WRITES)
def test_a_rollback_repeats_the_write_and_not_the_payment(
    worker, retried, database, effects, write
):
    def task(session=INJECTED):
        ctx = current_task()
        ctx.step("charge", lambda: effects.add(count(session)))
        ctx.step("invoice", WRITES[write], session)
        ctx.step("mail", effects.add, "mail")
        fail_once()

    job = retried(task)
    worker.run_until_idle()
    assert (job.state, database.statuses(), effects) == ("SUCCEEDED", ["invoice"], [0, "mail"])


def test_a_changed_attribute_is_a_write_of_the_step_that_changed_it(
    worker, retried, database, effects
):
    with Session(database.engine) as session, session.begin():
        session.add(Order(id=1))

    def task(session=INJECTED):
        ctx, order = current_task(), session.get(Order, 1)
        order.rank = 1
        ctx.step("charge", lambda: effects.add(count(session) and "charge"))  # it autoflushes
        ctx.step("mark", lambda: setattr(order, "status", effects.add("paid")))
        fail_once()

    retried(task)
    worker.run_until_idle()
    assert (database.statuses(), effects) == (["paid"], ["charge", "paid", "paid"])


@EVERYWHERE
def test_a_suspension_commits_an_injected_session(app, async_worker, database, effects):
    async def add(session):
        session.add(Order(status=effects.add("invoice")))

    @app.task
    async def task(session=INJECTED):
        await current_task().astep("invoice", add, session)
        await current_task().asleep("pause", 60)

    job = task.delay()
    async_worker.run_until_idle()
    assert database.statuses() == ["invoice"]
    async_worker.advance(60)
    assert (job.state, database.statuses(), effects) == ("SUCCEEDED", ["invoice"], ["invoice"])


@on("sqlite+other", "postgres")
def test_a_commit_that_fails_at_a_suspension_fails_the_attempt(worker, retried, database):
    def task(session=INJECTED):
        event.listen(session, "before_commit", lambda _: fail_once())
        current_task().step("invoice", WRITES["flush"], session)
        current_task().sleep("pause", 60)

    job = retried(task)
    worker.advance(60)
    assert (job.state, job.record.attempt, database.statuses()) == ("SUCCEEDED", 2, ["invoice"])


@on("postgres+other")
def test_a_commit_that_the_server_refuses_records_nothing(worker, retried, database):
    with database.engine.begin() as connection:
        connection.execute(text("ALTER TABLE orders ADD UNIQUE (status) INITIALLY DEFERRED"))

    def task():
        with database.engine.begin() as connection:
            current_task().step("invoice", WRITES["text"], connection)
            if current_task().attempt == 1:
                connection.execute(text(INSERT))

    job = retried(task)
    worker.run_until_idle()
    assert (job.state, database.statuses()) == ("SUCCEEDED", ["invoice"])


@on("postgres", "postgres+other")
@pytest.mark.parametrize("kind", [Session, lambda engine: engine.connect()], ids=["orm", "core"])
def test_only_the_step_in_a_rolled_back_savepoint_runs_again(
    worker, retried, database, effects, kind
):
    def write(session, name):
        session.execute(insert(Order).values(status=effects.add(name)))

    def task():
        with kind(database.engine) as session, session.begin():
            for name in ("first", "undone", "last"):
                with contextlib.suppress(ConnectionError), session.begin_nested():
                    current_task().step(name, write, session, name)
                    if name == "undone":
                        fail_once()
        fail_once()

    retried(task)
    worker.run_until_idle()
    assert effects == ["first", "undone", "last", "undone"]
    assert database.statuses() == ["first", "last", "undone"]


@on("postgres+other")
def test_a_step_in_autocommit_is_recorded_at_once(worker, retried, database):
    def task():
        with database.engine.connect().execution_options(
            isolation_level="AUTOCOMMIT"
        ) as connection:
            current_task().step("invoice", WRITES["text"], connection)
            fail_once()

    retried(task)
    worker.run_until_idle()
    assert database.statuses() == ["invoice"]


def test_a_transaction_that_stays_open_records_nothing(worker, retried, database, effects):
    def task():
        session = effects.add(Session(database.engine))
        current_task().step("invoice", WRITES["add"], session)
        fail_once()
        session.commit()

    retried(task)
    worker.run_until_idle()
    assert database.statuses() == ["invoice"]


def test_a_session_that_is_not_closed_can_be_collected(app, worker, database):
    @app.task
    def task():
        session = Session(database.engine)
        current_task().step("read", count, session)
        reference = weakref.ref(session)
        del session
        gc.collect()
        return reference() is None

    job = task.delay()
    worker.run_until_idle()
    assert job.get(0)


@SHARED
@pytest.mark.usefixtures("no_later_writes")
@pytest.mark.parametrize("library", ["orm", "core", "plain", "async orm", "async core"])
def test_the_record_commits_with_the_writes(async_worker, retried, database, library):
    def task():
        with {
            "orm": lambda: Session(database.engine),
            "core": database.engine.connect,
            "plain": lambda: plain_transaction(database),
        }[library]() as session:
            statement = INSERT if library == "plain" else text(INSERT)
            current_task().step("invoice", lambda: session.execute(statement).rowcount)
            session.commit()
        fail_once()

    async def add(session):
        session.add(Order(status="invoice")) if library == "async orm" else await session.execute(
            text(INSERT)
        )

    async def async_task():
        engine = database.async_engine
        async with AsyncSession(engine) if library == "async orm" else engine.connect() as session:
            await current_task().astep("invoice", add, session)
            await session.commit()
        fail_once()

    job = retried(async_task if "async" in library else task)
    async_worker.run_until_idle()
    assert (job.state, job.record.attempt, database.statuses()) == ("SUCCEEDED", 2, ["invoice"])


@on("postgres", "postgres+other")
def test_asyncpg_is_followed(async_worker, retried, database, effects):
    async def charge(connection):
        return effects.add(await connection.fetchval("SELECT count(*) FROM orders"))

    async def task():
        connection = await asyncpg.connect(database.url)
        try:
            async with connection.transaction():
                await current_task().astep("charge", charge, connection)
                await current_task().astep("invoice", connection.execute, INSERT)
                fail_once()
            await current_task().asleep("pause", 60)
        finally:
            await connection.close()

    job = retried(task)
    async_worker.advance(60)
    assert (job.state, database.statuses(), effects) == ("SUCCEEDED", ["invoice"], [0])


@on("sqlite", "sqlite+other", "postgres+other")
def test_an_injected_plain_connection_is_followed(worker, retried, database):
    def task(connection=INJECTED):
        ctx = current_task()
        ctx.step("invoice", lambda: connection.execute(INSERT).rowcount)
        for number in ctx.iterate("rows", range(2), chunks=1, state={}):
            connection.execute(INSERT)
            if number == [1]:
                fail_once()
        ctx.sleep("pause", 60)

    job = retried(task)
    worker.advance(60)
    assert (job.state, database.statuses()) == ("SUCCEEDED", ["invoice"] * 3)


@on("postgres")
def test_a_step_that_another_run_has_committed_is_rolled_back(app, worker, database, effects):
    def write(session):
        """A worker that has lost the lease commits its own run of the step meanwhile."""
        step = step_records.Step(kind="step", name="invoice", number=0, at=0.0, is_done=True)
        with plain_transaction(database) as other:
            other.execute(INSERT)
            job_id, data = current_task().id, step_records.encode(step)
            assert app.transport.checkpoint_within(job_id, "step::1:invoice", data, other)
        session.add(Order(status=effects.add("second")))

    job = app.task(name="task")(
        lambda session=INJECTED: current_task().step("invoice", write, session)
    ).delay()
    worker.advance(1)
    assert (job.state, job.record.attempt) == ("SUCCEEDED", 1)
    assert (database.statuses(), effects) == (["invoice"], ["second"])


@on("postgres")
def test_a_worker_without_its_lease_commits_no_step(app, worker, database, effects):
    def write(session):
        session.add(Order(status=f"delivery {current_task().deliveries}"))
        if current_task().deliveries == 1:
            app._runtime.clock.advance(10 * app.config.lease)
            app.transport.maintain()

    job = app.task(name="task")(
        lambda session=INJECTED: current_task().step("invoice", write, session)
    ).delay()
    worker.advance(1)
    assert (job.state, database.statuses()) == ("SUCCEEDED", ["delivery 2"])


@on("postgres")
def test_an_outage_during_the_record_defers_the_job(app, worker, database, monkeypatch):
    def fail(*_):
        monkeypatch.undo()
        raise TransportUnavailable("the server has gone")

    monkeypatch.setattr(app.transport, "checkpoint_within", fail)
    job = app.task(name="task")(
        lambda session=INJECTED: current_task().step("invoice", WRITES["text"], session)
    ).delay()
    worker.advance(60)
    assert (job.state, job.record.attempt, database.statuses()) == ("SUCCEEDED", 1, ["invoice"])


@on("postgres")
def test_a_role_without_access_to_the_store_records_after_the_commit(worker, retried, database):
    role = f"shop_{uuid.uuid4().hex}"

    def task():
        with database.engine.begin() as connection:
            connection.execute(
                text(f"CREATE ROLE {role}; GRANT ALL ON orders, orders_id_seq TO {role}")
            )
            connection.execute(text(f"SET LOCAL ROLE {role}"))
            current_task().step("invoice", WRITES["text"], connection)
            connection.execute(text(f"RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}"))
        fail_once()

    job = retried(task)
    worker.run_until_idle()
    assert (job.state, database.statuses()) == ("SUCCEEDED", ["invoice"])


@on("postgres+other")
def test_a_store_in_another_postgres_database_records_after_the_commit(
    request, database, postgres_server
):
    name = f"store_{uuid.uuid4().hex}"
    other = postgres_server.create_database(name)
    request.addfinalizer(lambda: postgres_server.drop_database(name))
    with App(Config(transport=other)) as app, worker_for(app) as worker:

        @app.task
        def task():
            ctx = current_task()
            with Session(database.engine) as session, session.begin():
                ctx.step("invoice", WRITES["text"], session)
                before = len(app.transport.documents(job_kind(ctx.id)))
            return before, len(app.transport.documents(job_kind(ctx.id)))

        job = task.delay()
        worker.run_until_idle()
        assert job.get(0) == [0, 1]


@EVERYWHERE
def test_children_start_after_the_commit(app, async_worker, database):
    child = app.task(name="child")(lambda: database.statuses())

    @app.task
    async def task(session=INJECTED):
        await current_task().astep("invoice", lambda: session.add(Order(status="invoice")))
        return await current_task().arun("child", child.call())

    job = task.delay()
    async_worker.run_until_idle()
    assert job.get(0) == ["invoice"]


def test_children_of_a_rolled_back_transaction_do_not_start(app, worker, database, effects):
    child = app.task(name="child")(lambda: effects.add("child"))

    @app.task
    def task():
        with Session(database.engine) as session, session.begin():
            WRITES["flush"](session)
            current_task().run("child", child.call())

    job = task.delay()
    worker.run_until_idle()
    with pytest.raises(RemoteError, match="Commit before run"):
        job.get(0)
    assert (effects, database.statuses()) == ([], [])


def test_a_submit_that_fails_after_the_commit_raises_in_the_task(
    app, worker, retried, database, monkeypatch
):
    def refuse(_):
        monkeypatch.undo()
        raise QueueFull("the queue is full")

    child = app.task(name="child")(lambda: 1)

    def task(session=INJECTED):
        current_task().step("invoice", WRITES["add"], session)
        return current_task().run("child", child.call())

    job = retried(task)
    monkeypatch.setattr(app.transport, "enqueue", refuse)
    worker.run_until_idle()
    assert (job.get(0), job.record.attempt, database.statuses()) == (1, 2, ["invoice"])


def test_a_submit_in_the_transaction_is_a_write(app, worker, retried, effects, tmp_path):
    mail = app.task(name="mail")(lambda: effects.add("mail"))
    engine = create_engine(app.config.transport)

    def task():
        with Session(engine) as session, session.begin():
            current_task().step("mail", lambda: mail.call().submit(connection=session))
            fail_once()

    retried(task)
    worker.run_until_idle()
    engine.dispose()
    assert effects == ["mail"]


@SHARED
def test_items_with_equal_cursors_each_run_their_steps(worker, retried, database, effects):
    def task(session=INJECTED):
        ctx = current_task()
        for number in ctx.iterate("rows", lambda _: range(3), cursor=lambda _: "today", state={}):
            ctx.step("invoice", WRITES["text"], session)
            ctx.step("mail", effects.add, number)

    retried(task)
    worker.run_until_idle()
    assert (database.statuses(), effects) == (["invoice"] * 3, [0, 1, 2])


@on("sqlite")
def test_children_wait_for_a_write_lock_on_the_stores_file(app, worker, database):
    child = app.task(name="child")(lambda: 1)

    @app.task
    def task():
        with Session(database.engine) as session:
            session.connection().connection.driver_connection.execute("BEGIN IMMEDIATE")
            return current_task().run("child", child.call())

    job = task.delay()
    worker.run_until_idle()
    assert job.get(0) == 1


def test_a_runs_context_does_not_keep_its_connections(worker, retried, database, effects):
    class Connection(sqlite3.Connection):
        """A subclass has weak references."""

    def task():
        path = database.url.removeprefix("sqlite:///")
        with contextlib.closing(sqlite3.connect(path, factory=Connection)) as connection:
            ctx, _ = effects.add((current_task(), weakref.ref(connection)))
            ctx.step("invoice", lambda: connection.execute(INSERT).rowcount)
            fail_once()

    retried(task)
    worker.run_until_idle()
    gc.collect()
    assert [reference() for _, reference in effects] == [None, None]


@on("sqlite", "postgres+other")
def test_a_step_that_handles_a_plain_rollback_does_not_count_it_as_a_commit(
    worker, retried, database
):
    def task():
        try:
            with plain_transaction(database) as connection:
                current_task().step("invoice", lambda: connection.execute(INSERT).rowcount)
                fail_once()
        finally:
            current_task().step("report", int)

    retried(task)
    worker.run_until_idle()
    assert database.statuses() == ["invoice"]


def test_a_loop_follows_the_plain_connection_that_it_is_given(worker, retried, database):
    def task():
        with plain_transaction(database) as connection:
            for number in current_task().iterate("rows", range(3), session=connection, state={}):
                connection.execute(INSERT)
                if number == 2:
                    fail_once()

    retried(task)
    worker.run_until_idle()
    assert database.statuses() == ["invoice"] * 3


def test_deleting_a_changed_object_is_a_write(worker, retried, database):
    with Session(database.engine) as session, session.begin():
        session.add(Order(id=1))

    def task(session=INJECTED):
        order = session.get(Order, 1, options=[selectinload(Order.lines)])
        order.rank = 1
        current_task().step("delete", session.delete, order)
        fail_once()

    retried(task)
    worker.run_until_idle()
    assert database.statuses() == []
