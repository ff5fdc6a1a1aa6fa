"""The SQL function ``taskmq.submit`` builds the job that Python would, or says why it cannot."""

import datetime
import json
import os
import uuid

import psycopg
import pytest
from msgspec.structs import replace
from psycopg.types.json import Jsonb
from tests.waiting import PATIENCE

from taskmq import App, Config, JobState, QueueConfig
from taskmq.client.task_declarations import declarations_of
from taskmq.errors import RemoteError
from taskmq.jobs.envelope import load
from taskmq.jobs.ids import timestamp_of
from taskmq.testing import worker_for
from taskmq.web import new_jobs

QUEUES = {
    "mail": QueueConfig(rate_limit="1000/s", fair_weights={"7": 3.0}),
    "small": QueueConfig(capacity=1),
}
REFUSED = psycopg.errors.InvalidParameterValue


@pytest.fixture
def app(postgres_url):
    config = Config(transport=postgres_url, default_queue="work", queues=QUEUES, key_ttl=600)
    with App(config) as app:
        app.transport.stats()  # creates the schema
        yield app


@pytest.fixture
def connection(postgres_url):
    with psycopg.connect(postgres_url, autocommit=True) as opened:
        yield opened


def submit(connection, task, schema="taskmq", **given):
    values = {n: Jsonb(v) if isinstance(v, (list, dict)) else v for n, v in given.items()}
    named = "".join(f", {name} => %({name})s" for name in given)
    statement = f"SELECT {schema}.submit(%(task)s{named})"
    return connection.execute(statement, {"task": task, **values}).fetchone()[0]


def drain(app):
    with worker_for(app) as worker:
        worker.run_until_idle()


def declare(app, run_worker):
    """Start a worker that takes none of the jobs."""
    run_worker(app, queues=["unused"]).end()
    app.transport.maintain()


def comparable(job):
    record = job.record
    envelope = load(record.envelope)

    def since(at):
        return at and round(at - envelope.enqueued_at, 2)

    unique = envelope.unique and replace(envelope.unique, deadline=since(envelope.unique.deadline))
    times = {"eta": since(envelope.eta), "expires_at": since(envelope.expires_at), "enqueued_at": 0}
    arguments = {name: json.loads(bytes(getattr(envelope, name))) for name in ("args", "kwargs")}
    columns = record.queue, record.priority, record.max_deliveries, since(record.expires_at)
    return replace(envelope, id="", unique=unique, **times, **arguments), columns


POLICIES = [
    {},
    {"queue": "other", "priority": 4, "timeout": 5, "expires": 90, "max_deliveries": 2},
    {"ack": "on_receipt", "store_result": False, "result_ttl": 7, "compression": "zlib"},
    {"concurrency_key": "{{u}}:{user}:{row[tags][0]}:{region}", "concurrency_limit": 3},
    {"rate_limit": "5/s", "rate_key": "{row[gone]}{row[paid]}", "concurrency_limit": 2},
    {"queue": "mail", "fair_key": "{user}", "dedup": "d{user}"},
    {"unique": "{user}", "unique_until": "finished"},
    {"unique": "{user}", "debounce": 30, "debounce_max_wait": 60},
    {"concurrency_key": "{user}", "ordered": True, "hold_on_dead_letter": True},
    {"router": {"*": {"queue": "routed", "priority": -3}}},
]


@pytest.mark.parametrize("is_declared", [True, False])
def test_the_job_is_the_one_that_python_submits(app, connection, run_worker, is_declared):
    def body(user: int, row: dict, region="eu"): ...

    row = {"tags": ["é'\"\\"], "gone": None, "paid": True}
    tasks = [app.task(name=f"t{n}", **policy)(body) for n, policy in enumerate(POLICIES)]
    if is_declared:
        declare(app, run_worker)
    ids = [submit(connection, task.name, args=[7], kwargs={"row": row}) for task in tasks]
    if not is_declared:
        assert app.result(ids[0]).record.queue == "undeclared.t0"
        declare(app, run_worker)
    assert timestamp_of(ids[0]) == pytest.approx(app._runtime.clock.now(), abs=PATIENCE)
    for task, job in zip(tasks, map(app.result, ids), strict=True):
        from_sql = comparable(job)
        job.revoke()
        assert from_sql == comparable(task.delay(7, row=row))


def test_a_trigger_follows_its_transaction_and_wakes_a_worker(app, connection, run_worker):
    ran = []
    app.task(name="welcome")(lambda user: ran.append(user))
    run_worker(app)
    connection.execute("""
        CREATE TABLE users (id integer, job text);
        CREATE FUNCTION welcome() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            NEW.job := taskmq.submit('welcome', kwargs => jsonb_build_object('user', NEW.id));
            RETURN NEW;
        END $$;
        CREATE TRIGGER welcome BEFORE INSERT ON users FOR EACH ROW EXECUTE FUNCTION welcome()""")
    with connection.transaction(force_rollback=True):
        connection.execute("INSERT INTO users VALUES (1)")
    (job,) = connection.execute("INSERT INTO users VALUES (2) RETURNING job").fetchone()
    app.result(job).get(PATIENCE)
    assert ran == [2]


@pytest.mark.parametrize("is_declared", [True, False])
def test_queue_due_time_priority_and_key(app, connection, run_worker, is_declared):
    task = app.task(name="t", priority=1)(lambda n: n)
    if is_declared:
        declare(app, run_worker)
    eta = datetime.datetime(2100, 1, 2, tzinfo=datetime.timezone.utc)
    job = submit(connection, "t", args=[1], queue="q", eta=eta, priority=-2, key="k")
    assert submit(connection, "t", args=[1], key="k") == job
    declare(app, run_worker)
    record = app.result(job).record
    assert (record.queue, record.visible_at, record.priority) == ("q", eta.timestamp(), -2)
    assert task.submit(1, key="k").id == job
    assert task.submit(1, key="python").id == submit(connection, "t", args=[1], key="python")
    with pytest.raises(psycopg.Error, match=f"the key is in use by job {job}"):
        submit(connection, "t", args=[2], key="k")


def test_unique_and_debounced_calls_are_merged_with_those_from_python(app, connection):
    task = app.task(name="t", unique="{shop}", debounce=3600)(lambda shop, version: version)
    early = [app.result(submit(connection, "t", args=["a", n])) for n in (1, 2)]
    drain(app)
    assert task.delay("a", 3).id == submit(connection, "t", args=["a", 4]) == early[0].id
    early[0].run_now()
    drain(app)
    assert [job.get(0) for job in early] == [4, 4]


def test_early_calls_keep_their_order_and_are_not_overtaken(app, connection):
    ran, warnings = [], []
    app.task(name="t")(lambda n: ran.append(n))
    connection.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
    connection.execute(
        "SELECT taskmq.submit('t', jsonb_build_array(n)) FROM generate_series(0, 69) AS n"
    )
    assert "no worker has declared the task t" in warnings[0]
    app.transport.maintain()
    app.transport.declare_tasks(lambda: declarations_of(app._runtime))
    submit(connection, "t", args=[70])
    drain(app)
    assert ran == list(range(71))


def test_an_ordered_key_is_shared_with_python(app, connection, run_worker):
    ran = []
    task = app.task(name="t", concurrency_key="{key}", ordered=True)(lambda key, n: ran.append(n))
    submit(connection, "t", args=[7, 0], priority=0)
    submit(connection, "t", args=[7, 1], priority=1)
    declare(app, run_worker)
    task.call(7, 2).options(priority=2).submit()
    submit(connection, "t", kwargs={"key": 7, "n": 3}, priority=3)
    drain(app)
    assert ran == [0, 1, 2, 3]


def test_a_task_that_is_declared_before_the_commit(app, connection, run_worker):
    app.task(name="t")(lambda: "ran")
    with connection.transaction():
        job = app.result(submit(connection, "t"))
        declare(app, run_worker)
    app.transport.maintain()
    assert job.record.queue == "work"


def test_what_sql_cannot_know_is_refused(app, connection):
    def body(at: datetime.datetime, order, token: uuid.UUID | None = None): ...

    reasons = {
        "only Python can format at": {"concurrency_key": "{at}"},
        r"only Python can format order\.customer": {"unique": "{order.customer}"},
        "only Python can format order in": {"fair_key": "{order:05}"},
        "needs text or an integer in the argument order": {"dedup": "{order}"},
        "a Python function chooses its queue": {"router": lambda *_: "q"},
    }
    arguments = ["2030-01-01T00:00:00", 1.5]
    for number, policy in enumerate(reasons.values()):
        app.task(name=f"t{number}", **policy)(body)
    app.task(name="by_token", concurrency_key="{token}")(body)
    early = [submit(connection, f"t{n}", args=arguments) for n in range(len(reasons))]
    drain(app)
    for number, reason in enumerate(reasons):
        with pytest.raises(REFUSED, match=reason):
            submit(connection, f"t{number}", args=arguments)
        with pytest.raises(RemoteError, match=reason):
            app.result(early[number]).get(0)
    assert app.result(submit(connection, "t4", args=arguments, queue="q")).state is JobState.QUEUED
    token = str(uuid.uuid4())
    for given, key in (([token.upper()], token), ([None], "None"), ([], "None")):
        job = app.result(submit(connection, "by_token", args=[*arguments, *given]))
        assert load(job.record.envelope).limits[0].key == key
    again = new_jobs.submit(app, new_jobs.copy_of(app, app.result(early[4]).record))
    assert app.result(again.id).record.queue == "q"


def test_early_calls_can_be_rescheduled_and_other_jobs_are_kept(app, connection, run_worker):
    ran = []
    task = app.task(name="t", concurrency_limit=1, ordered=True)(lambda n: ran.append(n))
    stray = task.submit(-1, queue="undeclared.t")
    jobs = [app.result(submit(connection, "t", args=[n], eta="2100-01-01")) for n in range(9)]
    assert all(job.reschedule("1d" if job is jobs[-1] else 0) for job in jobs)
    declare(app, run_worker)
    drain(app)
    assert (ran, stray.record.dead_reason) == (list(range(8)), "submit_refused")
    assert jobs[-1].record.visible_at == pytest.approx(app._runtime.clock.now() + 86_400, abs=3600)


def test_bad_input_is_refused(app, connection):
    app.task(name="t")(lambda text="": None)
    drain(app)
    for reason, given in {
        "args must be a JSON array": {"args": {"a": 1}},
        "kwargs must be a JSON object": {"kwargs": [1]},
        "priority must be from -9 to 9": {"priority": 10},
        "queue must be a name": {"queue": ""},
        "eta must be in the years": {"eta": "infinity"},
        "key must not be empty": {"key": ""},
        "max_message_bytes": {"args": ["x" * app.config.max_message_bytes]},
        "too long for an index": {"key": os.urandom(2000).hex()},
        "nested more than 900 levels": {"args": "[" * 902 + "]" * 902},
    }.items():
        with pytest.raises(REFUSED, match=reason):
            submit(connection, "t", **given)
    with pytest.raises(REFUSED, match="task must be a name"):
        submit(connection, None)
    with pytest.raises(REFUSED, match="too long for an index") as refused:
        submit(connection, os.urandom(20_000).hex())
    assert len(str(refused.value)) < 1000
    assert app.transport.stats() == []
    assert submit(connection, "t", key="compressible" * 500)
    submit(connection, "t", queue="small")
    with pytest.raises(psycopg.Error, match="queue full"):
        submit(connection, "t", queue="small")


def test_another_schema_and_uuids(postgres_url, connection):
    with App(Config(transport=f"{postgres_url}?schema=shop", id_format="uuid")) as app:
        app.task(name="t")(lambda: "ran")
        drain(app)
        job = submit(connection, "t", schema="shop")
        drain(app)
        assert (uuid.UUID(job).version, app.result(job).get(0)) == (7, "ran")


def test_keys_that_encryption_would_hash_are_refused(postgres_url, connection):
    with App(Config(transport=postgres_url, encryption_keys=["A" * 43 + "="])) as app:
        app.task(name="plain", concurrency_limit=2)(lambda user: user)
        app.task(name="keyed", concurrency_key="{user}")(lambda user: user)
        drain(app)
        for task, key in (("plain", "k"), ("keyed", None)):
            with pytest.raises(REFUSED, match="hashed with encryption_keys"):
                submit(connection, task, args=[1], key=key)
        job = submit(connection, "plain", args=[1])
        drain(app)
        assert app.result(job).get(0) == 1


def test_a_worker_runs_although_it_cannot_declare_its_tasks(app, connection, caplog):
    job = app.task(name="t")(lambda: "ran").delay()
    connection.execute("ALTER TABLE taskmq.documents ADD CHECK (kind <> 'taskmq:task')")
    drain(app)
    assert job.get(0) == "ran"
    assert "cannot declare the tasks" in caplog.text
    assert app.result(submit(connection, "t")).record.queue == "undeclared.t"
