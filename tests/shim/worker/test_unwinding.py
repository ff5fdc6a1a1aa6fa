"""A task that its worker interrupts runs its ``finally`` blocks, and then runs again."""

import signal

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, JobState
from taskmq.records import JobFilter

BODY = """
import asyncio, contextlib, os, signal, time

def note(text):
    with open("notes", "a") as file:
        print(text, file=file)

@contextlib.contextmanager
def unwinding(ending):
    try:
        note("started")
        yield
    except BaseException:
        if ending == "fails":
            raise RuntimeError("while unwinding")
        if ending != "returns":
            raise
    finally:
        clean_up()
        note("unwound")

def work(ending):
    if os.environ.get("IS_NEXT"):
        return "finished"
    if ending == "deaf":
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
    with unwinding(ending):
        while True:
            time.sleep(600 if ending == "blocks" else 0.01)

async def async_work(ending):
    if os.environ.get("IS_NEXT"):
        return "finished"
    with unwinding(ending):
        try:
            await asyncio.sleep(600)
        finally:
            await asyncio.sleep(0.5)

body = async_work if os.environ["POOL"] == "asyncio" or "IS_ASYNC" in os.environ else work
"""
CELERY = """
from celery import Celery, signals

app = Celery("proj")
app.conf.worker_soft_shutdown_timeout = float(os.environ.get("SOFT", 0))
app.conf.worker_cancel_long_running_tasks_on_connection_loss = True
job = app.task(name="job")(body)
clean_up = app.task(name="clean_up")(lambda: None).apply
signals.task_success.connect(lambda result, **_: result and note(result), weak=False)
signals.task_failure.connect(lambda **_: note("failed"), weak=False)
"""
NATIVE = """
from taskmq import App, Config, Task

app = App(Config(transport=os.environ["CELERY_BROKER_URL"]))

def clean_up():
    pass

class Noting(Task):
    def on_success(self, ctx, result):
        note(result)

    def on_failure(self, ctx, error):
        note("failed")

job = app.task(name="job", base=Noting, ack=os.environ.get("ACK", "on_success"))(body)
"""


def start(program, api, pool, *options, **environment):
    if api == "celery":
        return program.ready_worker("-P", pool, "-c", "1", *options, **environment)
    command = ["-m", "taskmq", "worker", "-A", "proj:app", "-P", pool, "-c", "1", *options]
    worker = program.python(*command, env=environment)
    worker.wait_for(" ready: ")
    return worker


def run_job(program, api, pool, ending, *options, **environment):
    """A worker whose only job has started."""
    program.write(BODY + (CELERY if api == "celery" else NATIVE))
    program.environment |= {"POOL": pool, "TASKMQ_LEASE": "600", **environment}
    worker = start(program, api, pool, *options)
    program.run_python("-c", f"import proj; proj.job.delay({ending!r})", check=True)
    assert program.lines("notes", 1) == ["started"]
    return worker


def stored_job(program):
    with App(Config(transport=program.url)) as app:
        (job,) = app.transport.find(JobFilter(task="job"))
        return job


def assert_returned(program):
    job = stored_job(program)
    assert (job.state, job.reclaims, job.failure) == (JobState.QUEUED, 0, None)


POOLS = [
    *(("celery", pool) for pool in ("prefork", "threads", "solo", "gevent", "eventlet", "asyncio")),
    *(("taskmq", pool) for pool in ("processes", "threads", "solo", "asyncio")),
]


@pytest.mark.pairs("api_and_pool", "ending")
@pytest.mark.parametrize("ending", ["raises", "returns", "fails"])
@pytest.mark.parametrize("api_and_pool", POOLS, ids="-".join)
def test_a_cold_shutdown_unwinds_a_task_and_returns_it(program, api_and_pool, ending):
    worker = run_job(program, *api_and_pool, ending)
    worker.stop(signal.SIGQUIT)
    assert program.lines("notes") == ["started", "unwound"], worker.output
    assert "Traceback" not in worker.output
    assert_returned(program)


@pytest.mark.parametrize("soft", ["0", "0.2"])
def test_a_sleeping_task_unwinds_in_the_solo_pool(program, soft):
    assert run_job(program, "celery", "solo", "blocks", SOFT=soft).stop(signal.SIGQUIT) == 0
    assert program.lines("notes") == ["started", "unwound"]
    assert_returned(program)


def test_an_async_task_unwinds_in_a_prefork_child(program):
    run_job(program, "celery", "prefork", "raises", IS_ASYNC="1").stop(signal.SIGQUIT)
    assert program.lines("notes") == ["started", "unwound"]
    assert_returned(program)


@pytest.mark.extended_cases("*-threads", "*-gevent")
@pytest.mark.parametrize("pool", ["prefork", "threads", "gevent"])
@pytest.mark.parametrize("broker", ["redis", pytest.param("rabbitmq", marks=pytest.mark.extended)])
def test_the_next_worker_finishes_a_task_after_a_soft_shutdown(program, request, broker, pool):
    url = request.getfixturevalue(f"{broker}_url")
    worker = run_job(program, "celery", pool, "raises", SOFT="0.2", CELERY_BROKER_URL=url)
    start(program, "celery", "solo", IS_NEXT="1")
    assert worker.stop(signal.SIGQUIT) == 0
    assert program.lines("notes", 3) == ["started", "unwound", "finished"]


@pytest.mark.extended_cases("threads-*", "asyncio-*")
@pytest.mark.parametrize(
    ("pool", "ending"),
    [("processes", "blocks"), ("solo", "blocks"), ("threads", "raises"), ("asyncio", "raises")],
)
def test_the_shutdown_timeout_unwinds_a_job(program, pool, ending):
    worker = run_job(program, "taskmq", pool, ending, "--shutdown-timeout", "0.2")
    assert worker.stop() == 0
    assert program.lines("notes") == ["started", "unwound"]
    assert_returned(program)


@pytest.mark.extended_cases("taskmq-*")
@pytest.mark.parametrize(
    ("api", "pool", "ending"),
    [
        ("celery", "prefork", "deaf"),
        ("celery", "threads", "blocks"),
        ("taskmq", "processes", "deaf"),
        ("taskmq", "threads", "blocks"),
    ],
)
def test_a_task_that_cannot_be_interrupted_is_returned_too(program, api, pool, ending):
    run_job(program, api, pool, ending).stop(signal.SIGQUIT)
    assert program.lines("notes") == ["started"]
    assert_returned(program)


@pytest.mark.extended_cases("processes")
@pytest.mark.parametrize("pool", ["processes", "threads"])
def test_an_at_most_once_job_unwinds_and_does_not_run_again(program, pool):
    run_job(program, "taskmq", pool, "returns", ACK="on_receipt").stop(signal.SIGQUIT)
    assert program.lines("notes")[:2] == ["started", "unwound"]
    assert stored_job(program).state is JobState.FAILED


@pytest.mark.extended_cases("asyncio")
@pytest.mark.parametrize("pool", ["prefork", "gevent", "asyncio"])
def test_a_lost_lease_unwinds_a_task(program, pool):
    worker = run_job(program, "celery", pool, "fails")
    program.environment["IS_NEXT"] = "1"
    worker.send(signal.SIGTERM)  # so that it does not take the job again
    worker.wait_for("Warm shutdown")
    with App(Config(transport=program.url)) as app:
        (record,) = wait_for(app.transport.workers)
        app.transport.reclaim(record)
    assert worker.wait(PATIENCE) == 0
    assert program.lines("notes") == ["started", "unwound"]
    start(program, "celery", pool)
    assert program.lines("notes", 3)[2] == "finished"
